//! Stores the keys of a node as encrypted credentials of systemd. Only the TPM of the host can open
//! them, so a copy of its disk shows no message. systemd gives them to the service in memory.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use toml::Table;

use super::format::{Files, Server};
use super::programs::{run, run_with_input};
use super::render::key_files;
use crate::error::Error;
use crate::files::is_present;

fn encrypted_name(file: &str) -> String {
    format!("{file}.cred")
}

/// Whether an earlier installation has encrypted the server's keys. Fails if the server's folder
/// cannot be examined.
pub(super) fn are_in_use(server: &Server) -> Result<bool, Error> {
    is_present(Path::new(&server.path(&encrypted_name(server.data_key_file))))
}

/// Whether the keys should be encrypted: they are stored in clear, on the same file system as the
/// data.
pub(super) fn are_needed(server: &Server) -> bool {
    device_of(server.folder) == device_of(server.data) && matches!(are_in_use(server), Ok(false))
}

fn device_of(path: &str) -> Option<u64> {
    fs::metadata(path).ok().map(|metadata| metadata.dev())
}

/// Replaces the keys among `files` by their encrypted form, and makes `settings` name the
/// credentials.
pub(super) fn encrypt(
    server: &Server,
    settings: &mut Table,
    files: &mut Files,
) -> Result<(), Error> {
    for (setting, file) in key_files(server) {
        let Some(key) = files.remove(*file) else { continue };
        // The keys are bound to PCR 16, which a firmware update does not change. They must be bound
        // to some register, or systemd 252 cannot decrypt them.
        let arguments = ["encrypt", "--with-key=tpm2", "--tpm2-pcrs=16", "--name", file, "-", "-"];
        let encrypted = run_with_input("systemd-creds", &arguments, &key).map_err(|error| {
            Error::Other(format!(
                "{error}\nnothing was changed; encrypted keys need systemd 250 and a TPM 2.0"
            ))
        })?;

        files.insert(encrypted_name(file), encrypted);
        let credential = format!("/run/credentials/{}.service/{file}", server.unit);
        settings.insert((*setting).to_owned(), credential.into());
    }
    Ok(())
}

/// Returns `None` if the host lacks such a key. Fails if it has one that cannot be decrypted,
/// because the data may need that key, and an installation would overwrite it.
pub(super) fn decrypt(server: &Server, file: &str) -> Result<Option<String>, Error> {
    let path = server.path(&encrypted_name(file));
    if !is_present(Path::new(&path))? {
        return Ok(None);
    }
    run("systemd-creds", &["decrypt", "--name", file, &path, "-"]).map(Some).map_err(|error| {
        Error::Other(format!(
            "{error}\nNothing was changed. If this host has another TPM by now, move the files \
             {}/*.cred away, and repeat this command with --encrypt-keys",
            server.folder
        ))
    })
}

/// Makes the service load the encrypted files if there are any, and no longer does so otherwise.
pub(super) fn update_unit(server: &Server) -> Result<(), Error> {
    let folder = PathBuf::from(format!("/etc/systemd/system/{}.service.d", server.unit));
    let drop_in = folder.join("keys.conf");

    if are_in_use(server)? {
        fs::create_dir_all(&folder).map_err(Error::on(&folder))?;
        fs::write(&drop_in, unit_settings(server)).map_err(Error::on(&drop_in))?;
    } else if is_present(&drop_in)? {
        fs::remove_file(&drop_in).map_err(Error::on(&drop_in))?;
    } else {
        return Ok(());
    }

    run("systemctl", &["daemon-reload"]).map(drop)
}

fn unit_settings(server: &Server) -> String {
    let mut text = "# Written by `tercet install`.\n[Service]\n".to_owned();
    // Older versions of systemd open a credential with the devices that the service may use.
    text += "DeviceAllow=char-tpm rw\n";
    for (_, file) in key_files(server) {
        text += &format!("LoadCredentialEncrypted={file}:{}\n", server.path(&encrypted_name(file)));
    }
    text
}

/// Deletes the keys that an earlier installation has stored in clear.
pub(super) fn remove_clear_keys(server: &Server) -> Result<(), Error> {
    for (_, file) in key_files(server) {
        let path = PathBuf::from(server.path(file));
        match fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(Error::on(&path)(error));
            }
            _ => {}
        }
    }
    Ok(())
}
