# shellcheck shell=bash
# The temporary folder and the PostgreSQL server of a test run. Source tools.sh first.

# Returns whether a folder has 4 GiB free and may hold programs. In containers, /dev/shm often fails both.
is_usable() {
    [ -w "$1" ] && [ "$(df -Pk "$1" | awk 'NR == 2 { print $4 }')" -ge $((4 << 20)) ] &&
        ! grep -qs " $1 .*noexec" /proc/mounts
}

# Gives the run a temporary folder. Unless TMPDIR is set, it is in memory, where no test waits for a flush.
make_scratch() {
    if [ -z "${TMPDIR:-}" ] && is_usable /dev/shm; then TMPDIR=/dev/shm; fi
    scratch=$(mktemp -d "${TMPDIR:-/tmp}/esker.XXXXXX")
    cluster=
    trap clean_up EXIT
    # A signal ends the script through `exit`, so that the server is stopped, too.
    trap 'exit 129' HUP
    trap 'exit 130' INT
    trap 'exit 143' TERM
    chmod 1777 "$scratch"
    export TMPDIR=$scratch
}

# Starts a temporary server, unless ESKER_TEST_POSTGRES names one. It never flushes, as its data is not kept; tests of
# crashes start servers of their own.
start_postgres() {
    local port
    [ -z "${ESKER_TEST_POSTGRES:-}" ] || return 0
    cluster=$(as_ordinary_user mktemp -d "$scratch/postgres.XXXXXX")
    as_ordinary_user initdb -D "$cluster/data" -U postgres -A trust -E UTF8 --locale=C --no-sync >/dev/null
    # Tests copy this folder instead of running initdb. The variable also lets them leave template databases on the server.
    export ESKER_TEST_TEMPLATE_CLUSTER=$cluster/template
    cp -a "$cluster/data" "$ESKER_TEST_TEMPLATE_CLUSTER"
    for _ in 1 2 3 4 5; do
        port=$((20000 + RANDOM % 12000))
        if (: <"/dev/tcp/127.0.0.1/$port") 2>/dev/null; then continue; fi
        if as_ordinary_user pg_ctl start -w -s -D "$cluster/data" -l "$cluster/log" -o "-p $port \
            -k $cluster -c listen_addresses=127.0.0.1 -c max_connections=500 -c shared_buffers=128MB -c fsync=off \
            -c full_page_writes=off -c wal_level=minimal -c max_wal_senders=0" 2>/dev/null; then
            export ESKER_TEST_POSTGRES=postgres://postgres@127.0.0.1:$port/postgres
            return
        fi
    done
    cat "$cluster/log" >&2
    echo "cannot start Postgres; its log is above" >&2
    exit 1
}

clean_up() {
    jobs -pr | xargs -r kill 2>/dev/null || true
    if [ -n "$cluster" ]; then
        as_ordinary_user pg_ctl stop -s -m immediate -D "$cluster/data" >/dev/null 2>&1 || true
    fi
    rm -rf "$scratch"
}
