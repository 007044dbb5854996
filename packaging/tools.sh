# shellcheck shell=bash
# Shared by the scripts that build or check other targets.

# need COMMAND PACKAGE…: installs Debian packages unless the command exists.
need() {
    local command=$1 sudo=()
    shift
    command -v "$command" >/dev/null && return
    [ "$(id -u)" -eq 0 ] || sudo=(sudo -n)
    { "${sudo[@]}" apt-get update -q && "${sudo[@]}" apt-get install -qy --no-install-recommends "$@"; } >&2 && return
    echo "$command is missing: install $*" >&2
    exit 1
}
