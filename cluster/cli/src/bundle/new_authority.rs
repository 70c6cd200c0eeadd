//! Replaces the certificate authority in three steps, so that the nodes trust each other
//! throughout.

use std::fs;

use tercet_net::AUTHORITY_FILE;

use super::folder::Folder;
use crate::cert::AUTHORITY_DAYS;
use crate::cert::authority::{AUTHORITY_KEY_FILE, Authority, is_complete, read_file, replace_file};
use crate::error::Error;

/// One step. All bundles are installed before the next one.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(super) enum Step {
    /// Create the new authority, and trust both.
    Trust,
    /// Issue the certificates with the new one.
    Sign,
    /// Trust only the new one.
    Finish,
}

/// Fails if the step before was not taken.
pub(super) fn take_step(folder: &Folder, step: Step) -> Result<(), Error> {
    let current = folder.secret("ca");
    let next = folder.secret("next-ca");
    if !is_complete(&next)? {
        let Step::Trust = step else { return Err(missing_step("trust")) };
        Authority::init(&next, AUTHORITY_DAYS)?;
    }

    let trusted = read_file(&current, AUTHORITY_FILE)?;
    let certificate = read_file(&next, AUTHORITY_FILE)?;
    let key = read_file(&next, AUTHORITY_KEY_FILE)?;

    match step {
        Step::Trust if trusted.contains(&certificate) => Ok(()),
        Step::Trust => replace_file(&current, AUTHORITY_FILE, &(trusted + &certificate)),
        Step::Sign if !trusted.contains(&certificate) => Err(missing_step("trust")),
        Step::Sign => replace_file(&current, AUTHORITY_KEY_FILE, &key),
        Step::Finish if read_file(&current, AUTHORITY_KEY_FILE)? != key => {
            Err(missing_step("sign"))
        }
        Step::Finish => {
            replace_file(&current, AUTHORITY_FILE, &certificate)?;
            fs::remove_dir_all(&next).map_err(Error::on(&next))
        }
    }
}

fn missing_step(name: &str) -> Error {
    Error::Other(format!(
        "first write the bundles with --new-authority {name}, and install all of them"
    ))
}
