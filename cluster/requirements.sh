# shellcheck shell=bash
# Finds all that this machine lacks, and says what to do about it. cluster/setup.sh sources this file.

# A caller sets these to yes before install_tools.
needs_python=""
needs_node=""
needs_browser=""
needs_packaging=""
# A caller that builds no server clears this.
needs_libclang=yes
# The space that the caller's build and downloads take from nothing.
needs_disk_gb=4

# Lines for the user: what is wrong with Rust and the disk, which tools are missing, and commands before the package manager's.
problems=""
missing_tools=""
commands_before=""
# The packages that have the missing tools, separated by spaces.
packages=""

# Records a problem and its cure: add_problem WHAT CURE
add_problem() { problems+="  - $1"$'\n'"      $2"$'\n'; }

# Prints the version of the Rust compiler, such as 1.100.1. Fails if there is none.
rust_version() { rustc -V 2>/dev/null | sed -n 's/^rustc \([0-9.]*\).*/\1/p' | grep .; }

# Whether the first version of Rust is older than the second. Patch levels do not count.
is_older_rust() { (($(cut -d. -f2 <<<"$1") < $(cut -d. -f2 <<<"$2"))); }

check_rust() {
    local required found cure="curl --proto '=https' --tlsv1.2 -sSf https://sh.rustup.rs | sh -s -- -y"
    required="$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)"
    ! has rustup || cure="rustup update stable && rustup override set stable"

    if ! has cargo || ! found="$(rust_version)"; then
        add_problem "Rust is missing; Tercet needs $required or later. Run:" "$cure"
    elif is_older_rust "$found" "$required"; then
        add_problem "Rust is $found; Tercet needs $required or later. Run:" "$cure"
    fi
}

check_python() {
    local required
    [[ -n "$needs_python" ]] || return 0

    required="$(<.python-version)"
    tests/cmq/venv --fits || add_problem "Python $required with venv is missing; it runs the SDKs in the tests." \
        "Install it, for example with \"uv python install $required\". Or put micromamba on the PATH, which gets it from conda-forge."
}

# Prints the major version of Node.js that the tests and the example shop need.
required_node() { sed -n 's/^ *"node": ">=\([0-9]*\)"$/\1/p' tests/package.json; }

# Prints the version of Node.js, such as 26.1.0. Fails if there is none.
node_version() { node --version 2>/dev/null | sed -n 's/^v//p' | grep .; }

# Whether the caller needs Node.js, and the PATH has none that is recent enough and has npm.
lacks_node() {
    local found
    [[ -n "$needs_node$needs_browser" ]] || return 1

    has npm && found="$(node_version)" || return 0
    ((${found%%.*} < $(required_node)))
}

# The packages of most distributions are too old, so this names none.
check_node() {
    local found
    if ! lacks_node || has_conda; then
        return
    fi

    found="$(node_version)" || found=missing
    add_problem "Node.js is $found; the tests and the example shop need $(required_node) or later, with npm." \
        "Install it from https://nodejs.org/en/download. Or put micromamba on the PATH, which gets it from conda-forge."
}

# Puts the Node.js of conda-forge on the PATH, unless that of this machine fits.
use_node() {
    local folder
    lacks_node || return 0

    folder="$(install_from_conda "nodejs=$(required_node)")" ||
        fail 2 "could not get Node.js $(required_node) from conda-forge; install it from https://nodejs.org/en/download"
    PATH="$folder/bin:$PATH"
}

check_disk() {
    local folder="$CARGO_TARGET_DIR" free_mb used_mb needed_mb
    # The tests' clusters need this much, however much is built already.
    local min_free_mb=1500
    while [[ ! -d "$folder" ]]; do folder="$(dirname "$folder")"; done
    free_mb="$(df -Pm "$folder" | awk 'NR == 2 { print $4 }')"
    needed_mb=$((needs_disk_gb * 1024))
    ((free_mb < needed_mb)) || return 0

    used_mb="$({ du -sm "$CARGO_TARGET_DIR" 2>/dev/null || true; } | cut -f1)"
    needed_mb=$((needed_mb - ${used_mb:-0}))
    ((needed_mb > min_free_mb)) || needed_mb=$min_free_mb
    if ((free_mb < needed_mb)); then
        add_problem "The disk of $folder has $free_mb MB free, and this command needs $needed_mb MB." \
            "Free some space, or build on another disk: CARGO_TARGET_DIR=FOLDER $0"
    fi
}

# Prints apt, dnf, pacman or brew; or nothing.
package_manager() {
    if has apt-get; then
        echo apt
    elif has dnf; then
        echo dnf
    elif has pacman; then
        echo pacman
    elif has brew || [[ "$(uname -s)" == Darwin ]]; then
        echo brew
    fi
}

# Records a missing tool, with the packages that have it: need WHAT APT DNF PACMAN BREW
need() {
    local names=""
    missing_tools+="  - $1"$'\n'
    case "$(package_manager)" in
        apt) names="$2" ;;
        dnf) names="$3" ;;
        pacman) names="$4" ;;
        brew) names="$5" ;;
    esac
    [[ -z "$names" ]] || packages+=" $names"
}

# Prints the folders in which libclang may be, the most specific ones first.
libclang_folders() {
    local clang developer
    printf '%s\n' "${LIBCLANG_PATH:-}"
    "${LLVM_CONFIG_PATH:-llvm-config}" --libdir
    clang="$(command -v clang)" && echo "$(dirname "$(readlink -f "$clang")")/../lib"
    tr : '\n' <<<"${LD_LIBRARY_PATH:-}"
    PATH="$PATH:/sbin:/usr/sbin" ldconfig -p | sed -n 's|.* => \(.*\)/libclang[^/]*$|\1|p'
    printf '%s\n' /usr/lib{,64} /usr/local/lib{,64} /usr/lib/*-linux-gnu /usr/lib{,64}/llvm*/lib{,64} /usr/lib/llvm/*/lib{,64} \
        /opt/llvm*/lib {/opt/homebrew,/usr/local,/home/linuxbrew/.linuxbrew}/opt/llvm*/lib "${CONDA_PREFIX:+$CONDA_PREFIX/lib}"
    developer="$(xcode-select --print-path)" && printf '%s\n' "$developer"/{,Toolchains/XcodeDefault.xctoolchain/}usr/lib
}

# Prints the path of libclang. Fails if there is none.
find_libclang() {
    local folder library
    if [[ -f "${LIBCLANG_PATH:-}" && "${LIBCLANG_PATH##*/}" == libclang* ]]; then
        echo "$LIBCLANG_PATH"
        return
    fi

    while IFS= read -r folder; do
        # libclang-cpp is another library.
        for library in "$folder"/libclang{.dylib,.so,.so.*,-[0-9]*.so*}; do
            if [[ -f "$library" ]]; then
                echo "$library"
                return
            fi
        done
    done < <(set +e; libclang_folders 2>/dev/null)
    return 1
}

# Tells bindgen where libclang is. If that lacks its own headers, such as stddef.h, those of the C compiler serve.
# shellcheck disable=SC2089,SC2090 # bindgen splits the variable as a shell does.
use_libclang() {
    LIBCLANG_PATH="$(find_libclang)"
    BINDGEN_EXTRA_CLANG_ARGS="${BINDGEN_EXTRA_CLANG_ARGS:-} -idirafter '$(cc -print-file-name=include)'"
    export LIBCLANG_PATH BINDGEN_EXTRA_CLANG_ARGS
}

# macOS has the command c++ even without a compiler, and Linux has it even without the C library's headers.
# shellcheck disable=SC2086 # CXX may have several words.
has_cpp_compiler() { has cc && ${CXX:-c++} -std=c++20 -E -x c++ - <<<"#include <concepts>" >/dev/null 2>&1; }
has_browser() { has chromium || has chromium-browser || has google-chrome; }

check_packages() {
    missing_tools="" commands_before="" packages=""

    if ! has_cpp_compiler; then
        need "a C++20 compiler and linker${CXX:+; CXX names $CXX}" "g++ libc6-dev" gcc-c++ gcc ""
        # Homebrew itself needs these tools.
        [[ "$(uname -s)" != Darwin ]] || commands_before+="  xcode-select --install"$'\n'
    fi
    has make || need "make, which builds C libraries" make make make make
    if [[ -n "$needs_libclang" ]] && ! find_libclang >/dev/null; then
        need "libclang, which reads RocksDB's header; if you have it, set LIBCLANG_PATH to its folder" libclang-dev clang-devel clang llvm
    fi

    if [[ -n "$needs_browser" ]]; then
        has_browser || need "Chromium, which runs the web pages in the tests" "chromium fonts-dejavu-core fonts-wqy-microhei" \
            "chromium dejavu-sans-fonts wqy-microhei-fonts" "chromium ttf-dejavu wqy-microhei" chromium
        has patch || need "patch, with which tests check the patches in tests/" patch patch patch gpatch
    fi

    if [[ -n "$needs_browser$needs_packaging" ]]; then
        has curl || need "curl, which the tests use" curl curl curl curl
    fi
    if [[ -n "$needs_packaging" ]]; then
        has xz || need "xz, which unpacks the kept data" xz-utils xz xz xz
        has patchelf || need "patchelf, which builds the release" patchelf patchelf patchelf patchelf
        PATH="$PATH:/sbin:/usr/sbin" has ip || need "ip, with which tests make their own networks" iproute2 iproute iproute2 ""
    fi
}

# Prints the command that installs the missing packages.
install_command() {
    local sudo="sudo "
    ((EUID != 0)) || sudo=""
    case "$(package_manager)" in
        apt) echo "${sudo}apt-get update && ${sudo}apt-get install -y --no-install-recommends$packages" ;;
        dnf) echo "${sudo}dnf install -y$packages" ;;
        pacman) echo "${sudo}pacman -S --needed$packages" ;;
        brew) echo "brew install$packages" ;;
    esac
}

# If a check has failed, prints all that is to be done, and exits with 2.
exit_if_unfit() {
    [[ -n "$problems$missing_tools" ]] || return 0

    log "This machine is not ready yet."
    [[ -z "$problems" ]] || printf '\n%s' "$problems" >&2
    if [[ -n "$missing_tools" ]]; then
        printf '\nThese tools are missing:\n%s\nTo install them' "$missing_tools" >&2
        if [[ -z "$(package_manager)" ]]; then
            log ", use the package manager of your system."
        else
            log ", run:"
            printf '%s' "$commands_before" >&2
            [[ -z "$packages" ]] || log "  $(install_command)"
        fi
    fi
    log $'\nThen start this command again.'
    exit 2
}
