//! Access to the repository's files.

use std::path::{Path, PathBuf};

/// The root of the repository.
#[must_use]
pub fn root() -> PathBuf {
    // The path is read at run time, not with `env!`, because several clones may share one build.
    let tests_dir = std::env::var_os("CARGO_MANIFEST_DIR").expect("cargo sets CARGO_MANIFEST_DIR");
    Path::new(&tests_dir).parent().expect("parent directory").to_owned()
}

/// Reads a file by its path relative to the root.
#[must_use]
pub fn read(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// The descriptors of the contracts of both servers.
#[must_use]
pub fn contracts() -> Vec<prost_types::FileDescriptorProto> {
    let both = [tercet_proto::FILE_DESCRIPTOR_SET, redpacket_proto::FILE_DESCRIPTOR_SET].concat();
    let files = <prost_types::FileDescriptorSet as prost::Message>::decode(&both[..]);
    files.expect("the descriptor sets decode").file
}
