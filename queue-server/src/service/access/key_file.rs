//! The files with a node's keys.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use tercet_queue_directory::{Grant, KeyPair};

use crate::service::access::key_ring::pair;

/// Minimum length of the operator's secret.
const MIN_SECRET_CHARS: usize = 16;
/// The bits of a file mode that give access to all users. The group may read a key, as it does a
/// credential of systemd and a mounted secret of Kubernetes.
const OTHER_BITS: u32 = 0o007;

/// Why a key file cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KeyFileError {
    #[error("the key file {}: {error}", file.display())]
    Unreadable { file: PathBuf, error: std::io::Error },
    #[error(
        "the key file {}: other users have access to it (mode {mode:o}); run chmod 600 on it",
        file.display()
    )]
    Exposed { file: PathBuf, mode: u32 },
    #[error("the key file {}: {reason}", file.display())]
    Invalid { file: PathBuf, reason: InvalidKeyFile },
}

/// What is wrong with a key file that could be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidKeyFile {
    #[error("it must be outside the data directory")]
    InsideData,
    #[error("it is not a cluster key; create one with: openssl rand -hex 32")]
    NoClusterKey,
    #[error("it must hold AKID… and a secret of 16 characters or more")]
    NoKeyPair,
}

impl InvalidKeyFile {
    pub(super) fn of(self, file: &Path) -> KeyFileError {
        KeyFileError::Invalid { file: file.to_owned(), reason: self }
    }
}

/// Reads a file to which only its owner and its group have access.
pub(super) fn read_private(file: &Path) -> Result<String, KeyFileError> {
    let unreadable = |error| KeyFileError::Unreadable { file: file.to_owned(), error };

    let mode = std::fs::metadata(file).map_err(unreadable)?.permissions().mode() & 0o777;
    if mode & OTHER_BITS != 0 {
        return Err(KeyFileError::Exposed { file: file.to_owned(), mode });
    }

    std::fs::read_to_string(file).map_err(unreadable)
}

/// Reads the operator's key pair, `AKID… SECRET`, which has all permissions. Fails if the file is
/// unreadable, is open to other users, or contains no such pair.
pub(crate) fn read_operator_key(file: &Path) -> Result<KeyPair, KeyFileError> {
    let text = read_private(file)?;
    let words: Vec<&str> = text.split_whitespace().collect();

    match words[..] {
        [id, secret] if id.starts_with("AKID") && secret.len() >= MIN_SECRET_CHARS => {
            Ok(pair(id, secret, vec![Grant::everything()]))
        }
        _ => Err(InvalidKeyFile::NoKeyPair.of(file)),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn an_operators_key_file_is_not_readable_by_all() {
        let folder = tempfile::tempdir().expect("a temporary folder can be made");
        let file = folder.path().join("key");
        let good = "AKIDop 0123456789abcdef\n";
        let table = [
            (good, 0o600, true),
            (good, 0o400, true),
            (good, 0o440, true),
            (good, 0o604, false),
            ("AKIDop short", 0o600, false),
            ("op 0123456789abcdef", 0o600, false),
            ("AKIDop", 0o600, false),
            ("", 0o600, false),
        ];
        for (text, mode, is_accepted) in table {
            let _ = fs::remove_file(&file);
            fs::write(&file, text).expect("the file can be written");
            fs::set_permissions(&file, fs::Permissions::from_mode(mode))
                .expect("its mode can be set");
            let read = read_operator_key(&file);
            assert_eq!(read.is_ok(), is_accepted, "{text:?} {mode:o}");
            assert!(
                read.is_err()
                    || read.is_ok_and(|pair| pair.id == "AKIDop"
                        && pair.allows(tercet_queue_directory::Permission::Manage, ""))
            );
        }
        assert!(read_operator_key(&folder.path().join("none")).is_err());
    }
}
