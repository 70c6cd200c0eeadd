# shellcheck shell=bash
# Set-up for a Debian machine that has Rust, sourced by ./cluster/demo, ./tests/run and the comparisons with other systems.
#
# Use:  source cluster/setup.sh; install_tools; install_rocksdb; build "the programs" "6 minutes" --bins; step "tests" COMMAND…
# The caller has set -euo pipefail and runs in the root of the repository. This file sets the caller's traps.

export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-${HOME:?HOME is not set}/.cache/tercet/target}"
# This shortens a build from scratch. Set it to 1 if you edit between two runs.
export CARGO_INCREMENTAL="${CARGO_INCREMENTAL:-0}"

# Set to yes by a caller that needs them, before install_tools.
needs_python=""
needs_node=""
needs_browser=""
needs_packaging=""
# Cleared by a caller that builds no server.
needs_libclang=yes
# Packages to install, and the purpose of each.
packages=()
purposes=()
# The process groups of the running step, and of a step in the background.
child=""
background=""

log() { printf '%s\n' "$*" >&2; }
has() { command -v "$1" >/dev/null 2>&1; }
has_conda() { has micromamba || has mamba || has conda; }

# Prints an error and exits: fail [EXIT_CODE] TEXT
fail() {
    local code=1
    if [[ "$1" =~ ^[0-9]+$ ]]; then
        code="$1"
        shift
    fi
    log "error: $*"
    exit "$code"
}

# Stops the running steps and everything that they started.
stop_steps() {
    local code=$? group
    trap - EXIT INT TERM HUP
    for group in $child $background; do
        kill -TERM -- "-$group" 2>/dev/null || continue
        wait "$group" 2>/dev/null || true
    done
    cleanup
    exit "$code"
}
# A caller may replace this function, which runs at the exit.
cleanup() { :; }
trap stop_steps EXIT
trap 'exit 130' INT
trap 'exit 143' TERM
trap 'exit 129' HUP

# Starts a command in a process group of its own; its pid is in $child.
start() {
    set -m
    "$@" &
    child=$!
    set +m
}

# Runs a command and exits with its code if it fails: step NAME COMMAND…
step() {
    local name="$1" begin=$SECONDS code=0
    shift
    log "==> $name"
    start "$@"
    wait "$child" || code=$?
    child=""
    ((code == 0)) || fail "$code" "$name failed after $((SECONDS - begin)) s"
    log "    $name: $((SECONDS - begin)) s"
}

# Starts a step that runs beside the following ones, until finish_background: start_background NAME COMMAND…
start_background() {
    background_name="$1"
    shift
    log "==> $background_name, in the background"
    start "$@"
    background="$child"
    child=""
}

# Waits for the step in the background, and exits with its code if it failed.
finish_background() {
    local code=0
    wait "$background" || code=$?
    background=""
    ((code == 0)) || fail "$code" "$background_name failed; its output is above"
}

# Runs cargo and shows one line with its progress: build WHAT USUAL_TIME CARGO_ARGUMENT…
build() {
    local what="$1" usual="$2" begin=$SECONDS code=0 output shown=0 every=30 line
    shift 2
    output="$(mktemp)"
    [[ -t 2 ]] && every=1
    log "==> building $what (from scratch this takes about $usual on 2 cores; the last crates take longest)"
    CARGO_TERM_PROGRESS_WHEN=always CARGO_TERM_PROGRESS_WIDTH=100 start cargo "$@" --locked 2>"$output"
    while kill -0 "$child" 2>/dev/null; do
        sleep 1
        ((SECONDS - begin - shown >= every)) || continue
        shown=$((SECONDS - begin))
        line="$(tail -c 2000 "$output" | grep -aoE '[0-9]+/[0-9]+' | tail -n 1)" || continue
        line="    ${line/\// of } crates built after $((shown / 60)):$(printf %02d $((shown % 60)))"
        if [[ -t 2 ]]; then printf '\r%s' "$line" >&2; else log "$line"; fi
    done
    wait "$child" || code=$?
    child=""
    [[ -t 2 ]] && printf '\r\033[K' >&2
    if ((code != 0)); then
        tr '\r' '\n' <"$output" | grep -avE '^ *(Compiling|Building|Checking|Downloaded|Downloading) |^ *$' >&2 || true
        rm -f "$output"
        fail "$code" "building $what failed after $((SECONDS - begin)) s"
    fi
    rm -f "$output"
    log "    built in $((SECONDS - begin)) s"
}

# Adds packages to those to install: need PURPOSE PACKAGE…
need() {
    local purpose="$1"
    shift
    packages+=("$@")
    purposes+=("$* ($purpose)")
}

# Prints the version of an installed libclang that has its headers.
installed_libclang() {
    local library version
    for library in /usr/lib/llvm-*/lib/libclang*.so*; do
        [[ -e "$library" ]] || continue
        version="${library#/usr/lib/llvm-}"
        version="${version%%/*}"
        if compgen -G "/usr/lib/llvm-$version/lib/clang/*/include/stddef.h" >/dev/null; then
            echo "$version"
            return
        fi
    done
}

# Prints the libclang version to install: 14 if apt has it, else the newest.
available_libclang() {
    local versions
    versions="$({ apt-cache pkgnames libclang1- 2>/dev/null || true; } | sed -n 's/^libclang1-\([0-9][0-9]*\)$/\1/p' | sort -n)"
    if [[ -z "$versions" ]] || grep -qx 14 <<<"$versions"; then
        echo 14
    else
        tail -n 1 <<<"$versions"
    fi
}

find_missing_packages() {
    local version
    packages=()
    purposes=()
    if ! has cc || ! has c++; then
        need "C++ compiler and linker" g++ libc6-dev
    fi
    has make || need "builds jemalloc" make
    if [[ -n "$needs_libclang" && -z "${LIBCLANG_PATH:-}" && -z "$(installed_libclang)" ]]; then
        version="$(available_libclang)"
        need "reads RocksDB's C header" "libclang1-$version" "libclang-common-$version-dev"
    fi
    if [[ -n "$needs_python" ]] && ! tests/cmq/venv --fits; then
        need "runs Tencent's SDK in the tests" python3 python3-venv
    fi
    if [[ -n "$needs_packaging" ]] && ! { has patchelf && has curl && [[ -x /sbin/ip ]]; }; then
        need "builds the release and installs it in the tests" patchelf curl iproute2
    fi
    if [[ -n "$needs_browser" ]] && ! has chromium && ! has chromium-browser && ! has google-chrome; then
        need "runs the web pages in the tests" chromium fonts-dejavu-core fonts-wqy-microhei
    fi
    if [[ -n "$needs_browser" ]] && ! has curl; then
        need "runs the examples of the guides" curl
    fi
    if [[ -n "$needs_node" ]] && ! has node; then
        need "runs the example shop" nodejs
    fi
    if [[ -n "$needs_browser" ]] && ! { has node && has npm; }; then
        need "drives the browser and checks the web pages" nodejs npm
    fi
}

# Prints the command that installs the missing packages, and exits with 2.
print_install_command() {
    log "$1; run this, then start again:"
    log "  sudo apt-get update && sudo apt-get install -y --no-install-recommends ${packages[*]}"
    exit 2
}

# Prefixes a command that needs root: as_root COMMAND…
as_root() {
    if ((EUID == 0)); then
        env DEBIAN_FRONTEND=noninteractive "$@"
    else
        sudo -n env DEBIAN_FRONTEND=noninteractive "$@"
    fi
}
can_install() { has apt-get && { ((EUID == 0)) || { has sudo && sudo -n true 2>/dev/null; }; }; }

# Runs a command, and shows its output only if it fails: quietly COMMAND…
quietly() {
    local output code=0
    output="$("$@" 2>&1 </dev/null)" || code=$?
    ((code == 0)) || log "$output"
    return "$code"
}
apt() { quietly as_root apt-get -qq -o DPkg::Lock::Timeout=300 "$@"; }

# Installs the tools that the build needs. Exits with 2 if Rust is missing or this user may not install packages.
install_tools() {
    has cargo || PATH="$HOME/.cargo/bin:$PATH"
    if ! has cargo; then
        log "Rust is missing; run this, then start again:"
        log "  curl --proto '=https' --tlsv1.2 -sSf https://sh.rustup.rs | sh -s -- -y"
        exit 2
    fi
    find_missing_packages
    ((${#packages[@]} == 0)) && return
    can_install || print_install_command "missing: ${purposes[*]}"
    apt update || log "apt-get update failed; trying with the present package lists"
    # A fresh image has no package lists, so the names are known only now.
    find_missing_packages
    log "==> installing ${purposes[*]}"
    apt install -y --no-install-recommends "${packages[@]}" || print_install_command "could not install the packages"
}

# Installs a Debian package without starting its service: install_without_service PACKAGE
install_without_service() {
    local package="$1" policy=/usr/sbin/policy-rc.d code=0 had_policy=""
    can_install || fail 2 "$package is missing; run: sudo apt-get install -y --no-install-recommends $package"
    log "==> installing $package (its service is not started)"
    # Debian's packages start their service unless this file forbids it.
    if [[ -e "$policy" ]]; then
        had_policy=yes
    else
        printf '#!/bin/sh\nexit 101\n' | as_root tee "$policy" >/dev/null
        as_root chmod +x "$policy"
    fi
    apt update || log "apt-get update failed; trying with the present package lists"
    apt install -y --no-install-recommends "$package" || code=$?
    [[ -n "$had_policy" ]] || as_root rm -f "$policy"
    ((code == 0)) || fail "$code" "could not install $package"
}

install_rocksdb() {
    if has_conda; then
        step "RocksDB, prebuilt" cluster/rocksdb
    else
        step "RocksDB, compiled once (about 7 minutes on 2 cores)" cluster/rocksdb
    fi
}

# Installs packages of conda-forge together in the user's cache and prints their folder: install_from_conda PACKAGE=VERSION…
install_from_conda() {
    local folder="${XDG_CACHE_HOME:-$HOME/.cache}/tercet/${1/=/-}" conda
    (($# == 1)) || folder+="-$(cksum <<<"$*" | cut -d' ' -f1)"
    for conda in micromamba mamba conda; do
        has "$conda" || continue
        if [[ ! -e "$folder/complete" ]]; then
            log "==> installing $1 from conda-forge"
            rm -rf "$folder"
            quietly "$conda" create --yes --quiet --prefix "$folder" --override-channels --channel conda-forge "$@" || return
            touch "$folder/complete"
        fi
        echo "$folder"
        return
    done
    return 1
}
