# shellcheck shell=bash
# Installs the tools that the scripts need. They source this file in the root of the checkout.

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

# from_conda COMMAND: installs conda-forge's package of that name unless the command exists. Fails without micromamba.
from_conda() {
    local prefix=$PWD/target/conda/$1
    PATH=$PATH:$prefix/bin
    command -v "$1" >/dev/null && return
    command -v micromamba >/dev/null && micromamba create -qy -p "$prefix" --override-channels -c conda-forge "$1" >&2
}
