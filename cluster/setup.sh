# shellcheck shell=bash
# What ./cluster/demo, ./tests/run and the other scripts share: steps, the check of this machine, and the installation of tools.
#
# Use:  source cluster/setup.sh; install_tools; install_rocksdb; build "the programs" "5 minutes" build --bins; step "tests" COMMAND…
# The caller has set -euo pipefail and runs in the root of the repository. This file sets the caller's traps.
# It must run in the bash 3.2 of macOS.

# By default the scripts keep their build apart from that of a plain cargo, because they link another RocksDB.
: "${HOME:?set it to a folder in which the scripts may keep their cache}"
export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$HOME/.cache/tercet/target}"
[[ "$CARGO_TARGET_DIR" == /* ]] || CARGO_TARGET_DIR="$PWD/$CARGO_TARGET_DIR"
# This shortens a build from scratch. Set it to 1 if you edit between two runs.
export CARGO_INCREMENTAL="${CARGO_INCREMENTAL:-0}"

# The process groups of the running step, and of a step in the background.
child=""
background=""

# shellcheck source=cluster/requirements.sh
source cluster/requirements.sh

log() { printf '%s\n' "$*" >&2; }
has() { command -v "$1" >/dev/null 2>&1; }
cores() { nproc 2>/dev/null || sysctl -n hw.ncpu; }
rust_host() { rustc -vV | sed -n 's/^host: //p'; }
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

# If an argument asks for help, prints the comment at the top of a script, and exits: print_help_if_asked SCRIPT ARGUMENT…
print_help_if_asked() {
    [[ " ${*:2} " == *" --help "* || " ${*:2} " == *" -h "* ]] || return 0
    sed -n '1d; /^#/!q; s/^# \{0,1\}//p' "$1"
    exit 0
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
# Sets $executables to cargo's line of JSON for each program and test, and $programs to the folder of the programs. That
# folder depends on the user's settings of cargo, and another one may have the programs of an earlier build.
build() {
    local what="$1" usual="$2" begin=$SECONDS code=0 output messages shown=0 every=30 line
    shift 2
    output="$(mktemp)"
    messages="$(mktemp)"
    [[ -t 2 ]] && every=1
    log "==> building $what (from scratch this takes about $usual on 2 cores; the last crates take longest)"
    CARGO_TERM_PROGRESS_WHEN=always CARGO_TERM_PROGRESS_WIDTH=100 \
        start cargo "$@" --locked --message-format json-render-diagnostics >"$messages" 2>"$output"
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

    executables="$(grep '"executable":"' "$messages" || true)"
    # shellcheck disable=SC2034 # The caller reads it.
    programs="$(sed -n 's|.*"executable":"\([^"]*\)/tercet".*|\1|p' <<<"$executables")"
    rm -f "$messages"

    if ((code != 0)); then
        tr '\r' '\n' <"$output" | grep -avE '^ *(Compiling|Building|Checking|Downloaded|Downloading) |^ *$' >&2 || true
        rm -f "$output"
        fail "$code" "building $what failed after $((SECONDS - begin)) s"
    fi
    rm -f "$output"
    log "    built in $((SECONDS - begin)) s"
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

# Several checkouts may share the target folder. Cargo compares only the times of files, so it would take what it has built
# from a newer checkout for a build of this one. The script has a shared lock on the folder until it ends.
claim_target_folder() {
    local owner="$CARGO_TARGET_DIR/checkout" advice="build in another folder: CARGO_TARGET_DIR=FOLDER $0" is_used=""
    [[ ! -d "$CARGO_TARGET_DIR" ]] || is_used=yes
    mkdir -p "$CARGO_TARGET_DIR" || fail 2 "cannot create $CARGO_TARGET_DIR; $advice"
    exec 8>>"$owner"
    lock_target_folder --shared
    [[ "$(<"$owner")" != "$(pwd -P)" ]] || return 0

    lock_target_folder --exclusive --nonblock ||
        fail 2 "a script of the checkout $(<"$owner") is using $CARGO_TARGET_DIR; wait until it ends, or $advice"
    if [[ -n "$is_used" ]]; then
        find . -name target -prune -o \( -name '*.rs' -o -name '*.proto' \) -exec touch {} + 2>/dev/null ||
            fail 2 "another checkout has built in $CARGO_TARGET_DIR, and this one is read-only; $advice"
    fi
    pwd -P >"$owner"
    lock_target_folder --shared
}

# macOS has no flock.
lock_target_folder() { ! has flock || flock "$@" 8; }

# Checks this machine, and installs the missing packages if apt allows that without a password. Otherwise it prints all that
# is to be done, and exits with 2.
install_tools() {
    has cargo || PATH="$HOME/.cargo/bin:$PATH"
    check_rust
    check_python
    check_node
    check_disk
    check_packages

    if [[ -z "$problems" && -n "$packages" ]] && can_install; then
        log "==> installing$packages"
        apt update || log "apt-get update failed; trying with the present package lists"
        # shellcheck disable=SC2086 # It is a list of words.
        apt install -y --no-install-recommends $packages || log "could not install the packages"
        check_packages
    fi
    exit_if_unfit

    claim_target_folder
    use_node
    [[ -z "$needs_libclang" ]] || use_libclang
    if [[ -n "${RUSTFLAGS+set}${CARGO_ENCODED_RUSTFLAGS+set}" ]]; then
        log "note: RUSTFLAGS is ignored, because it would replace the flags of .cargo/config.toml"
        unset RUSTFLAGS CARGO_ENCODED_RUSTFLAGS
    fi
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

# Lets the later cargo commands of this script link a RocksDB from the cache, which cargo would otherwise compile.
install_rocksdb() {
    local output folder host
    output="$(mktemp)"
    step "RocksDB" cluster/rocksdb >"$output"
    folder="$(<"$output")"
    rm "$output"

    export ROCKSDB_LIB_DIR="$folder/lib" ROCKSDB_INCLUDE_DIR="$folder/include"
    if [[ -d "$folder/conda-meta" ]]; then
        # The library needs a newer libstdc++ than Debian has. With an rpath, programs find both without LD_LIBRARY_PATH.
        host="$(rust_host | tr 'a-z-' 'A-Z_')"
        export "CARGO_TARGET_${host}_RUSTFLAGS=-Clink-arg=-Wl,-rpath,$folder/lib"
        unset ROCKSDB_STATIC
    else
        export ROCKSDB_STATIC=1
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
