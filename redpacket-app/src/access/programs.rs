//! Credentials of programs, which are trusted backend clients. A program may use the ledger's
//! service, fund wallets and act for every user.
//!
//! A credential has the form `NAME.SECRET`. Each file that is given with `--program-key-file`
//! contains one. A program sends it as `authorization: Bearer NAME.SECRET`.
//!
//! Each program has its own credential, so that it can be revoked separately and the log can name
//! the program. A credential is not a signing key, so a stolen one cannot be used to forge session
//! tokens or merchants' keys.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use sha2::{Digest as _, Sha256};

use crate::keys::{SecretError, check_secret, read_secret};

/// The SHA-256 of each credential, by the program's name.
#[derive(Clone, Default)]
pub(crate) struct ProgramCredentials(Arc<BTreeMap<String, [u8; 32]>>);

impl ProgramCredentials {
    /// Reads one credential from each file. Errors: as [`read_secret`] and [`check_secret`];
    /// `MalformedCredential`, `DuplicateProgram`.
    pub(crate) fn read(files: &[PathBuf]) -> Result<Self, SecretError> {
        let mut programs = BTreeMap::new();
        for file in files {
            let credential = read_secret(file)?;
            let (name, secret) = match credential.split_once('.') {
                Some((name, secret)) if !name.is_empty() => (name, secret),
                _ => return Err(SecretError::MalformedCredential { file: file.clone() }),
            };
            check_secret(secret, &file.display().to_string())?;

            if programs.insert(name.to_owned(), digest(&credential)).is_some() {
                return Err(SecretError::DuplicateProgram {
                    file: file.clone(),
                    name: name.to_owned(),
                });
            }
        }
        Ok(Self(Arc::new(programs)))
    }

    /// The name of the program with this credential.
    pub(crate) fn find(&self, credential: &str) -> Option<&str> {
        let (name, _) = credential.split_once('.')?;
        let (name, expected_digest) = self.0.get_key_value(name)?;

        // No constant-time comparison is needed: the timing of comparing two digests reveals
        // nothing about the secret.
        if *expected_digest == digest(credential) { Some(name) } else { None }
    }
}

fn digest(credential: &str) -> [u8; 32] {
    Sha256::digest(credential).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::write_secret;

    #[test]
    fn program_is_found_by_its_credential_and_weak_ones_are_refused() {
        let folder = tempfile::tempdir().expect("a folder can be made");
        let file = |name: &str, text: &str| {
            let file = folder.path().join(name);
            write_secret(&file, text);
            file
        };
        let secret = "0123456789abcdef0123456789abcdef";
        let (reports, refunds) = (format!("reports.{secret}"), format!("refunds.{secret}"));
        let files = [file("one", &format!("{reports}\n")), file("two", &refunds)];
        let programs = ProgramCredentials::read(&files).expect("both are valid");
        assert_eq!(
            (programs.find(&reports), programs.find(&refunds)),
            (Some("reports"), Some("refunds"))
        );
        for invalid in [
            "",
            "reports",
            "reports.",
            secret,
            &format!("none.{secret}"),
            &reports[..reports.len() - 1],
        ] {
            assert_eq!(programs.find(invalid), None, "{invalid:?}");
        }
        assert_eq!(ProgramCredentials::default().find(&reports), None);
        for (text, expected) in [
            (secret, "name, a dot and a secret"),
            (&format!(".{secret}"), "name, a dot and a secret"),
            ("reports.short", "has 5 bytes"),
            (&reports, "two credentials for the program \"reports\""),
        ] {
            let result = ProgramCredentials::read(&[files[0].clone(), file("wrong", text)]);
            let error = result.err().expect("it is refused").to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
