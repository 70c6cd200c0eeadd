//! Creates the keys and certificates that are missing, and renews certificates.
//!
//! Invariant: a key is never changed, and an irreplaceable one is never created a second time.

use std::io::Write as _;
use std::path::Path;

use tercet_net::{AUTHORITY_FILE, CERTIFICATE_FILE, CertName, CertReloader, KEY_FILE};

use super::api::{Api, Files};
use super::plan::{Authority, Certificate, Creation, Plan};
use crate::cert::AUTHORITY_DAYS;
use crate::cert::authority::{
    AUTHORITY_KEY_FILE, Authority as Issuer, CERTIFICATE_DAYS, CertificateRequest,
};
use crate::error::Error;
use crate::key::{OPERATOR_ID, random_secret};
use crate::limits::RENEW_CERTIFICATES_WITHIN;
use crate::output::note;

const CERTIFICATE_FILES: [&str; 3] = [AUTHORITY_FILE, KEY_FILE, CERTIFICATE_FILE];
const AUTHORITY_FILES: [&str; 2] = [AUTHORITY_FILE, AUTHORITY_KEY_FILE];
/// The entry of the secret with the operator's key pair.
const OPERATOR_KEY_FILE: &str = "key";
/// The entry with the public key of the authority that has signed a certificate.
const SIGNER_FILE: &str = "signer";
/// The entry with the names for which a certificate was issued. Certificates of others lack it.
const NAMES_FILE: &str = "names";

/// Makes the secrets as the plan says, and copies the operator's credentials to `state`.
pub(super) async fn reconcile(api: &Api, plan: &Plan, state: &Path) -> Result<(), Error> {
    // A missing key must not keep the certificates from being renewed.
    let keys = create_keys(api, plan).await;
    if let Some(authority) = &plan.authority {
        issue_certificates(api, plan, authority, state).await?;
    }

    let operator = api.get(&plan.operator).await?.ok_or_else(|| missing(&plan.operator))?;
    write_files(&state.join("operator"), &plan.operator, &operator, &CERTIFICATE_FILES)?;

    let new =
        Files::from([(OPERATOR_KEY_FILE.to_owned(), format!("{OPERATOR_ID} {}", random_secret()))]);
    let key_pair =
        get_or_create(api, plan, &plan.operator_key, Creation::Always, async { Ok(new) }).await?;
    write_files(&state.join("operator"), &plan.operator_key, &key_pair, &[OPERATOR_KEY_FILE])?;
    keys
}

async fn create_keys(api: &Api, plan: &Plan) -> Result<(), Error> {
    for key in &plan.keys {
        let new = Files::from([(key.file.clone(), random_secret())]);
        let files = get_or_create(api, plan, &key.secret, key.create, async { Ok(new) }).await?;
        entry(&key.secret, &files, &key.file)?;
    }
    Ok(())
}

/// Returns the secret `name`. If it is missing and `create` allows that, it gets the content `new`.
async fn get_or_create(
    api: &Api,
    plan: &Plan,
    name: &str,
    create: Creation,
    new: impl Future<Output = Result<Files, Error>>,
) -> Result<Files, Error> {
    let item = format!("secret.{name}");
    let is_listed = api.get(&plan.inventory).await?.is_some_and(|it| it.contains_key(&item));

    let files = match (api.get(name).await?, create) {
        (Some(files), _) => files,
        (None, Creation::Never) => return Err(missing(name)),
        (None, Creation::Once) if is_listed => {
            return Err(Error::Other(format!(
                "the secret {name} was deleted, and a new one would not fit the cluster; restore it \
                 from your copy, and restart no node until then"
            )));
        }
        (None, _) => {
            let files = new.await?;
            api.create(name, &plan.release, &files).await?;
            note(&format!("secret {name} created"));
            files
        }
    };

    if create == Creation::Once && !is_listed {
        api.set(&plan.inventory, &plan.release, &Files::from([(item, "seen".to_owned())])).await?;
    }
    Ok(files)
}

async fn issue_certificates(
    api: &Api,
    plan: &Plan,
    authority: &Authority,
    state: &Path,
) -> Result<(), Error> {
    // The authority's key is in the pod only during this function.
    let work = tempfile::tempdir_in(state).map_err(Error::on(state))?;
    let ca = work.path().join("ca");
    let new = async {
        Issuer::init(&ca, AUTHORITY_DAYS)?;
        read_files(&ca, &AUTHORITY_FILES)
    };
    let signer = get_or_create(api, plan, &authority.secret, authority.create, new).await?;
    write_files(&ca, &authority.secret, &signer, &AUTHORITY_FILES)?;
    let key = rcgen::KeyPair::from_pem(entry(&authority.secret, &signer, AUTHORITY_KEY_FILE)?);
    let public_key = key.map_err(Error::call(&authority.secret))?.public_key_pem();

    for certificate in &authority.certificates {
        let name = &certificate.secret;
        let directory = work.path().join(name);
        if let Some(stored) = api.get(name).await?
            && is_current(certificate, &stored, &signer, &directory)?
            && stored.get(SIGNER_FILE) == Some(&public_key)
        {
            continue;
        }

        let subject = certificate.names.first().and_then(|first| CertName::parse(first));
        let subject = subject
            .ok_or_else(|| Error::Other(format!("the plan does not say whose {name} is")))?;
        let request = CertificateRequest {
            subject: &subject,
            hosts: &certificate.names[1..],
            days: CERTIFICATE_DAYS,
        };
        Issuer::open(&ca)?.issue(&directory, &request)?;

        // Fails if ca.crt and ca.key do not belong together. The nodes then keep what they have.
        CertReloader::open(&directory, None).map_err(Error::call(&authority.secret))?;
        let mut files = read_files(&directory, &CERTIFICATE_FILES)?;
        files.insert(NAMES_FILE.to_owned(), certificate.names.join(" "));
        files.insert(SIGNER_FILE.to_owned(), public_key.clone());
        api.set(name, &plan.release, &files).await?;
        note(&format!("certificate {name} issued"));
    }

    for name in &authority.retired {
        api.delete(name).await?;
    }
    Ok(())
}

/// Whether a certificate has the wanted names and authorities, and lasts long enough. Fails if
/// somebody else has issued it, because the other nodes might not trust a new one.
fn is_current(
    wanted: &Certificate,
    stored: &Files,
    signer: &Files,
    directory: &Path,
) -> Result<bool, Error> {
    let has_same_authorities = stored.get(AUTHORITY_FILE) == signer.get(AUTHORITY_FILE);
    if !has_same_authorities && !stored.contains_key(NAMES_FILE) {
        return Err(Error::Other(format!(
            "the secret {} is from another certificate authority; set \
             existingSecrets.certificates=true to use it, or delete it",
            wanted.secret
        )));
    }

    write_files(directory, &wanted.secret, stored, &CERTIFICATE_FILES)?;
    let seconds_left = CertReloader::open(directory, None).map(|it| it.status().own_seconds_left);
    Ok(has_same_authorities
        && stored.get(NAMES_FILE) == Some(&wanted.names.join(" "))
        && seconds_left.is_ok_and(|left| left > RENEW_CERTIFICATES_WITHIN.as_secs()))
}

fn missing(secret: &str) -> Error {
    Error::Other(format!("the secret {secret} is missing; create it as values.yaml describes"))
}

fn entry<'a>(secret: &str, files: &'a Files, name: &str) -> Result<&'a String, Error> {
    files.get(name).ok_or_else(|| {
        Error::Other(format!("the secret {secret} has no entry {name}; see values.yaml"))
    })
}

fn read_files(directory: &Path, names: &[&str]) -> Result<Files, Error> {
    let mut files = Files::new();
    for name in names {
        let path = directory.join(name);
        files.insert((*name).to_owned(), std::fs::read_to_string(&path).map_err(Error::on(&path))?);
    }
    Ok(files)
}

/// Replaces each file as a whole. Only the owner can read it.
fn write_files(directory: &Path, secret: &str, files: &Files, names: &[&str]) -> Result<(), Error> {
    std::fs::create_dir_all(directory).map_err(Error::on(directory))?;
    for name in names {
        let path = directory.join(name);
        let mut file = tempfile::NamedTempFile::new_in(directory).map_err(Error::on(directory))?;
        file.write_all(entry(secret, files, name)?.as_bytes()).map_err(Error::on(&path))?;
        file.persist(&path).map_err(|failure| Error::on(&path)(failure.error))?;
    }
    Ok(())
}
