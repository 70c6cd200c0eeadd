# shellcheck shell=bash
# The compilers of the release: Rust from rustup, and GCC from conda-forge. They build for x86-64 and arm64, against glibc 2.28.
#
# Use:  source cluster/setup.sh; source deploy/toolchain.sh; install_toolchain; compile_release aarch64

GLIBC=2.28
RUST=1.100.1
GCC=14.3.0
QEMU=10.2.2

# Sets $toolchain.
install_toolchain() {
    [[ "$(uname -m)" == x86_64 ]] || fail 2 "the release is built on x86-64; arm64 is cross-compiled"
    quietly rustup toolchain install "$RUST" --no-self-update --profile minimal --target aarch64-unknown-linux-gnu ||
        fail 2 "the release needs rustup, and its Rust $RUST"
    toolchain="$(install_from_conda gxx_impl_linux-{64,aarch64}="$GCC" sysroot_linux-{64,aarch64}="$GLIBC")" ||
        fail 2 "the release needs micromamba, mamba or conda on the PATH, and conda-forge"
}

# Prints the folder with the oldest glibc that is supported: sysroot ARCHITECTURE
sysroot() { echo "$toolchain/$1-conda-linux-gnu/sysroot"; }

# Prints the folder with libgcc_s, which every Linux has beside glibc: libgcc ARCHITECTURE
libgcc() { echo "$toolchain/lib/gcc/$1-conda-linux-gnu/$GCC"; }

# Prints the folder of the compiled programs: release_programs ARCHITECTURE
release_programs() { echo "$CARGO_TARGET_DIR/dist/$1-unknown-linux-gnu/release"; }

# Builds both programs with the release profile: compile_release ARCHITECTURE
compile_release() {
    local target="$1-unknown-linux-gnu" tools="$toolchain/bin/$1-conda-linux-gnu" rocksdb architecture name
    rocksdb="$(CXX="$tools-g++" AR="$tools-ar" cluster/rocksdb --for "$target")"
    # The linker finds this copy before the shared library, which is too old on many machines.
    cp -u "$("$tools-g++" -print-file-name=libstdc++.a)" "$rocksdb/lib/"
    for architecture in x86_64 aarch64; do
        name="${architecture}_unknown_linux_gnu" tools="$toolchain/bin/$architecture-conda-linux-gnu"
        export "CC_$name=$tools-gcc" "AR_$name=$tools-ar" "CARGO_TARGET_${name^^}_LINKER=$tools-gcc"
        export "CARGO_TARGET_${name^^}_RUSTFLAGS=--remap-path-prefix=${CARGO_HOME:-$HOME/.cargo}=cargo"
    done
    # SOURCE_DATE_EPOCH changes with each commit, and cargo would then compile nearly everything again.
    # jemalloc does not start if the kernel's pages are larger than its own. They are 64 KiB on some arm64 machines.
    AARCH64_UNKNOWN_LINUX_GNU_JEMALLOC_SYS_WITH_LG_PAGE=16 \
        ROCKSDB_STATIC=1 ROCKSDB_LIB_DIR="$rocksdb/lib" ROCKSDB_INCLUDE_DIR="$rocksdb/include" \
        BINDGEN_EXTRA_CLANG_ARGS="--sysroot=$(sysroot "$1") $BINDGEN_EXTRA_CLANG_ARGS" PATH="$toolchain/bin:$PATH" \
        RUSTC_WORKSPACE_WRAPPER="" CARGO_PROFILE_RELEASE_DEBUG=false \
        env -u SOURCE_DATE_EPOCH rustup run "$RUST" cargo build --release --locked --quiet \
        --package tercet --package redpacket-app --target "$target" --target-dir "$CARGO_TARGET_DIR/dist"
}

# Prints the path of a program of conda-forge: tool PROGRAM PACKAGE=VERSION
tool() {
    local folder
    folder="$(install_from_conda "$2")" || fail 2 "$1 needs micromamba, mamba or conda on the PATH, and conda-forge"
    echo "$folder/bin/$1"
}

# Prints the path of qemu: qemu ARCHITECTURE
qemu() { tool "qemu-execve-$1" "qemu-execve-$1=$QEMU"; }

# Runs a program, under qemu if it is for another machine: run_as ARCHITECTURE PROGRAM ARGUMENT…
run_as() {
    local architecture="$1" emulator
    shift
    if [[ "$architecture" == "$(uname -m)" ]]; then
        "$@"
    else
        emulator="$(qemu "$architecture")"
        QEMU_LD_PREFIX="${QEMU_LD_PREFIX:-$(sysroot "$architecture")}" \
            "$emulator" -E "LD_LIBRARY_PATH=$(libgcc "$architecture")" "$@"
    fi
}
