# shellcheck shell=bash
# Finds and installs the tools that tests need besides Rust. Scripts source this file in the root of the checkout.

# The names that `#[ignore = "needs …"]` may use.
ALL_TOOLS=(PostgreSQL PgBouncer Python Node Chromium Pebble OpenSSL root)
CONDA_TOOLS=$PWD/target/conda/tools

# Sets a tool's `programs`, its `oldest` usable version, its packages for `apt` and `conda`, and the `suites` that need it.
describe_tool() {
    programs='' oldest='' apt='' conda=''
    case $1 in
        PostgreSQL)
            programs='initdb pg_ctl psql' oldest=14 apt=postgresql conda=postgresql
            suites='the PostgreSQL suites'
            ;;
        PgBouncer) programs=pgbouncer apt=pgbouncer suites='poolers' ;;
        Python)
            programs=python3 oldest=3.11 apt='python3 python3-venv' conda=python=3.13
            suites='both packages and the Python programs'
            ;;
        Node)
            programs='node npm' oldest=26 apt='nodejs npm' conda=nodejs=26
            suites='the JavaScript clients and package'
            ;;
        Chromium) programs=${CHROMIUM:-chromium} apt=chromium suites='the browser tours' ;;
        Pebble) programs='pebble pebble-challtestsrv' apt=pebble suites='certificate orders' ;;
        OpenSSL) programs=openssl apt=openssl conda=openssl suites='client certificates' ;;
        root) suites="root's commands" ;;
    esac
}

# Postgres refuses to run as root.
as_ordinary_user() (
    cd / || return
    [ "$(id -u)" -ne 0 ] || set -- setpriv --reuid=postgres --regid=postgres --clear-groups "$@"
    "$@"
)

# Adds the folders of installed tools to PATH. On Debian, it lacks the pooler and the server.
extend_path() {
    case :$PATH: in *:/usr/sbin:*) ;; *) PATH=$PATH:/usr/sbin ;; esac
    case :$PATH: in *:"$CONDA_TOOLS/bin":*) ;; *) PATH=$CONDA_TOOLS/bin:$PATH ;; esac

    # The server's folder comes first, because /usr/bin/psql is a wrapper that starts slowly.
    local server
    server=$(printf '%s\n' /usr/lib/postgresql/*/bin | sort -V | tail -n 1)
    if ! command -v initdb >/dev/null && [ -d "$server" ]; then PATH=$server:$PATH; fi
    export PATH
    hash -r
}

# is_at_least VERSION TEXT: whether the first number in the text, such as `v26.1.0`, is that version or a later one.
is_at_least() {
    [[ $2 =~ [0-9]+(\.[0-9]+)* ]] && printf '%s\n' "$1" "${BASH_REMATCH[0]}" | sort -CV
}

has_tool() {
    local program
    describe_tool "$1"
    if [ "$1" = Chromium ]; then
        # Ubuntu's program of this name may only advise installing a snap.
        "$programs" --version
        return
    fi

    for program in $programs; do command -v "$program" || return 1; done
    [ -z "$oldest" ] || is_at_least "$oldest" "$("${programs%% *}" --version)" || return 1
    case $1 in
        PostgreSQL) as_ordinary_user initdb --version ;;
        Python) python3 -c 'import ensurepip, sqlite3' ;;
        root) unshare --mount true ;;
    esac
} >/dev/null 2>&1

# Sets `missing_tools` to those of the arguments that are absent or too old.
find_missing_tools() {
    local tool
    extend_path
    missing_tools=
    for tool; do has_tool "$tool" || missing_tools+="$tool "; done
}

is_missing() {
    [[ " $missing_tools" == *" $1 "* ]]
}

# Prints the packages of the missing tools that apt has in a usable version.
apt_packages() {
    local tool candidate
    for tool in $missing_tools; do
        describe_tool "$tool"
        [ -n "$apt" ] || continue
        candidate=$(LC_ALL=C apt-cache policy "${apt%% *}" | sed -n 's/^ *Candidate: //p')
        if is_at_least "${oldest:-0}" "${candidate#*:}"; then printf '%s ' "$apt"; fi
    done
}

# Runs a command, and shows its output only if it fails.
quietly() {
    local output
    output=$("$@" 2>&1) && return
    printf '%s\n' "$output" >&2
    return 1
}

install_with_apt() {
    local apt_get=(env DEBIAN_FRONTEND=noninteractive apt-get -qy) packages
    command -v apt-get >/dev/null || return 0
    [ "$(id -u)" -eq 0 ] || command -v sudo >/dev/null || return 0
    # Nobody is asked for a password if apt's lists already show that it has nothing to offer.
    [ -z "$(apt-get indextargets)" ] || [ -n "$(apt_packages)" ] || return 0

    if [ "$(id -u)" -ne 0 ]; then
        if ! sudo -n true 2>/dev/null; then
            [ -t 0 ] && sudo -v -p "The tests need tools from apt. Password for %p, or Ctrl-D to test without them: " || return 0
        fi
        apt_get=(sudo "${apt_get[@]}")
    fi

    # One broken source fails the update, although the others work.
    quietly "${apt_get[@]}" update || true
    packages=$(apt_packages)
    [ -n "$packages" ] || return 0
    echo "== installing with apt: $packages" >&2
    # shellcheck disable=SC2086
    quietly "${apt_get[@]}" install --no-install-recommends --no-remove $packages
}

install_with_conda() {
    local tool packages='' action=create
    command -v micromamba >/dev/null || return 0
    for tool in $missing_tools; do
        describe_tool "$tool"
        packages+=${conda:+$conda }
    done
    [ -n "$packages" ] || return 0

    [ ! -d "$CONDA_TOOLS/conda-meta" ] || action=install
    echo "== installing with micromamba: $packages" >&2
    # shellcheck disable=SC2086
    quietly micromamba "$action" -qy -p "$CONDA_TOOLS" --override-channels -c conda-forge $packages
}

# Root's rights are no program, so they are neither installed nor required.
lacks_programs() {
    [ -n "${missing_tools/root /}" ]
}

# Installs those of these tools that are missing, and sets `missing_tools` to those that cannot be had.
install_tools() {
    local installer
    find_missing_tools "$@"
    for installer in install_with_apt install_with_conda; do
        lacks_programs || break
        "$installer" || echo 'the installation failed; its output is above' >&2
        find_missing_tools "$@"
    done
}

# Prints one line that names the suites of the missing tools, and how to add them.
describe_missing_tools() {
    local tool left_out='' packages='' advice=''
    for tool in $missing_tools; do
        describe_tool "$tool"
        left_out+=", $suites ($tool${oldest:+ $oldest or later})"
        # Debian 13's Node is too old.
        [ "$tool" = Node ] || packages+=${apt:+ $apt}
    done

    [ -z "$packages" ] || advice="install the tools (on Debian 13: apt install$packages)"
    if is_missing Node; then advice+="${advice:+; }get Node from nodejs.org, or install micromamba"; fi
    if is_missing root; then advice+="${advice:+; }run as root, with the right to mount"; fi
    echo "${left_out#, }. To add them, $advice"
}

fail_if_programs_are_missing() {
    lacks_programs || return 0
    echo "== failed: this run may not leave out $(describe_missing_tools)" >&2
    exit 1
}

require_tools() {
    install_tools "$@"
    fail_if_programs_are_missing
}

# Makes a folder FOLDER/TOOL for each tool. With that folder in PATH, the tool's programs fail as if they were not installed.
make_stand_ins() {
    local tool program
    for tool in "${ALL_TOOLS[@]}"; do
        CHROMIUM='' describe_tool "$tool"
        mkdir -p "$1/$tool"
        for program in $programs; do
            printf '#!/bin/sh\necho "this test lacks the mark: needs %s" >&2\nexit 127\n' "$tool" >"$1/$tool/$program"
        done
    done
    chmod -R 755 "$1"
}
