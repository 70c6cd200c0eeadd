//! The operator's folder of a cluster. The bundles are made from the rest, and can always be made
//! again.
//!
//! ```text
//!  hosts.toml      which host runs what           bundles/      HOST.bundle
//!  settings.toml   the operator's settings        prometheus/   the scrape configuration, with its files
//!  secrets/        the authority and the keys     operator/     the certificate for the payments
//!  revisions       see `revisions`                ca.crt        for clients
//! ```
//! Each writing issues new certificates, so none has to be kept or renewed.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use tercet_net::{AUTHORITY_FILE, CertName};

use super::format::{APP, Bundle, QUEUE, Server};
use super::hosts::Hosts;
use super::render::{self, Renderer, Settings, read_toml};
use super::revisions::{self, Revisions};
use crate::cert::AUTHORITY_DAYS;
use crate::cert::authority::{
    Authority, CERTIFICATE_DAYS, CertificateRequest, create_directory, replace_file,
};
use crate::cluster_dir::NodeKind;
use crate::context::Contexts;
use crate::error::Error;
use crate::files::is_present;
use crate::key::{create_operator_key, create_private, random_secret};

const HOSTS_FILE: &str = "hosts.toml";
const SETTINGS_FILE: &str = "settings.toml";
const HOSTS_HEADER: &str = "# Change this file with `tercet cluster bundle`.\n";
const GITIGNORE: &str = "# All other files hold secrets, or are made from these.
*
!.gitattributes
!.gitignore
!hosts.toml
!settings.toml
!/revisions
";
const SECRET_VARIABLES: &str = r#"# Secret variables for both servers.
# AWS_ACCESS_KEY_ID = "..."
# AWS_SECRET_ACCESS_KEY = "...""#;
const BUNDLE_EXTENSION: &str = "bundle";

/// The operator's folder of a cluster.
pub(super) struct Folder {
    path: PathBuf,
}

/// What [`Folder::write`] has done.
pub(super) struct Written {
    /// The hosts that have a bundle; those with a node come first.
    pub(super) hosts: Vec<String>,
    /// Whether commands use the cluster's context without `--context`.
    pub(super) is_current_context: bool,
}

impl Folder {
    /// Creates the folder with its secrets. Fails if it has content, or the context's name is
    /// taken.
    pub(super) fn create(path: PathBuf, hosts: &Hosts) -> Result<Self, Error> {
        let folder = Self { path };
        if is_present(&folder.path)?
            && fs::read_dir(&folder.path).map_err(Error::on(&folder.path))?.next().is_some()
        {
            let name = folder.path.display();
            return Err(Error::Other(format!(
                "{name} is not empty; choose a new folder, or change that cluster with: tercet cluster \
                 bundle {name}"
            )));
        }
        Contexts::read()?.check_free_for(
            &hosts.name,
            &hosts.grpc_addresses(),
            &folder.operator(),
        )?;

        Authority::init(&folder.secret("ca"), AUTHORITY_DAYS)?;
        for name in [QUEUE.data_key_file, render::BACKUP_KEY_FILE, render::METRICS_TOKEN_FILE] {
            folder.create_secret(name, &random_secret())?;
        }
        folder.create_secret(render::SECRET_VARIABLES_FILE, SECRET_VARIABLES)?;

        // Each shard has three replicas, so this gives each node two.
        let shards = (hosts.queue.nodes.len() * 2 / 3).to_string();
        let settings = include_str!("settings.toml").replace("@SHARDS@", &shards);
        replace_file(&folder.path, SETTINGS_FILE, &settings)?;
        Ok(folder)
    }

    /// Fails if the folder is not that of a cluster.
    pub(super) fn open(path: &Path) -> Result<(Self, Hosts), Error> {
        let file = path.join(HOSTS_FILE);
        if !is_present(&file)? {
            let advice = "name the folder that `tercet cluster init --out` has written";
            return Err(Error::Other(format!("{} does not exist; {advice}", file.display())));
        }
        if !is_present(&path.join("secrets"))? {
            let advice = "it is not in Git, so copy it from your store for secrets";
            return Err(Error::Other(format!(
                "{} lacks the folder `secrets`; {advice}",
                path.display()
            )));
        }
        Ok((Self { path: path.to_owned() }, read_toml(&file)?))
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// The folder with the operator's certificates.
    pub(super) fn operator(&self) -> PathBuf {
        self.path.join("operator")
    }

    pub(super) fn secret(&self, name: &str) -> PathBuf {
        self.path.join("secrets").join(name)
    }

    /// Writes a new secret. An existing one is left unchanged.
    fn create_secret(&self, name: &str, line: &str) -> Result<(), Error> {
        create_private(&self.secret(name), &format!("{line}\n")).map(drop)
    }

    /// Creates the secrets of the payment server, except its key pair for the queue.
    pub(super) fn create_app_secrets(&self) -> Result<(), Error> {
        self.create_secret(APP.data_key_file, &random_secret())?;
        self.create_secret(render::PROGRAM_KEY_FILE, &format!("admin.{}", random_secret()))
    }

    /// Stores the company's certificate for the load balancers of a server.
    pub(super) fn set_certificate(&self, server: &Server, pem: &str) -> Result<(), Error> {
        replace_file(&self.secret(""), server.web_certificate_file, pem)
    }

    /// Checks `hosts`, and reads the authority and the settings.
    fn read_inputs(&self, hosts: &Hosts) -> Result<(Authority, Settings), Error> {
        hosts.check()?;
        Contexts::read()?.check_free_for(&hosts.name, &hosts.grpc_addresses(), &self.operator())?;

        let authority = Authority::open(&self.secret("ca"))?;
        let settings: Settings = read_toml(&self.path.join(SETTINGS_FILE))?;
        // Nothing stored depends on the operator's key pair, so deleting its file is the way to
        // replace it.
        create_operator_key(&self.secret(render::OPERATOR_KEY_FILE))?;
        Ok((authority, settings))
    }

    /// Fails if `write` would refuse the hosts, the settings or the secrets. It ignores the web
    /// certificate of the server `replaced`, and returns advice for any other that has expired.
    pub(super) fn check(
        &self,
        hosts: &Hosts,
        replaced: Option<NodeKind>,
    ) -> Result<Vec<String>, Error> {
        let (authority, settings) = self.read_inputs(hosts)?;
        let secrets = self.secret("");
        Renderer { hosts, settings: &settings, authority: &authority, secrets: &secrets }
            .check(replaced)
    }

    /// Stores `hosts`, and writes all that follows from them. Nothing is changed if a setting is
    /// invalid, or a secret is missing.
    pub(super) fn write(&self, hosts: &Hosts) -> Result<Written, Error> {
        let (authority, settings) = self.read_inputs(hosts)?;
        let secrets = self.secret("");
        let renderer =
            Renderer { hosts, settings: &settings, authority: &authority, secrets: &secrets };
        let mut bundles = renderer.bundles()?;
        let prometheus = renderer.prometheus()?;

        let public = render::to_toml(hosts)? + &render::to_toml(&settings)?;
        let revisions = Revisions::from([
            ("settings".to_owned(), revisions::record(&self.path, &public)?),
            ("secrets".to_owned(), revisions::record(&secrets, &revisions::secrets_in(&secrets)?)?),
        ]);
        for bundle in bundles.values_mut() {
            bundle.revisions.clone_from(&revisions);
        }

        let hosts_text = HOSTS_HEADER.to_owned() + &render::to_toml(hosts)?;
        replace_file(&self.path, HOSTS_FILE, &hosts_text)?;
        replace_file(&self.path, AUTHORITY_FILE, authority.trusted())?;
        create_private(&self.path.join(".gitignore"), GITIGNORE)?;
        create_private(&self.path.join(".gitattributes"), "revisions merge=union\n")?;
        self.write_bundles(&bundles)?;
        let prometheus_folder = self.path.join("prometheus");
        create_directory(&prometheus_folder)?;
        for (name, text) in &prometheus {
            replace_file(&prometheus_folder, name, text)?;
        }
        self.write_operator(hosts, &authority)?;

        let is_current_context = Contexts::read()?.save(
            &hosts.name,
            hosts.grpc_addresses(),
            &hosts.queue.endpoint,
            &self.secret(render::OPERATOR_KEY_FILE),
            &self.operator(),
        )?;

        let mut bundles: Vec<Bundle> = bundles.into_values().collect();
        bundles.sort_by_key(|bundle| bundle.nodes().next().is_none());
        let hosts = bundles.into_iter().map(|bundle| bundle.host).collect();
        Ok(Written { hosts, is_current_context })
    }

    /// Writes the operator's folder. It gets a client certificate only if the cluster has a payment
    /// server, because the queue server does not ask for one.
    fn write_operator(&self, hosts: &Hosts, authority: &Authority) -> Result<(), Error> {
        if hosts.app.is_none() {
            create_directory(&self.operator())?;
            return replace_file(&self.operator(), AUTHORITY_FILE, authority.trusted());
        }

        let subject = CertName::Client(CertName::OPERATOR.to_owned());
        let request = CertificateRequest { subject: &subject, hosts: &[], days: CERTIFICATE_DAYS };
        authority.issue(&self.operator(), &request)
    }

    /// Writes the bundles, and deletes those of hosts that have left, so that nobody installs them.
    fn write_bundles(&self, bundles: &BTreeMap<String, Bundle>) -> Result<(), Error> {
        let folder = self.path.join("bundles");
        create_directory(&folder)?;
        for (host, bundle) in bundles {
            let name = format!("{host}.{BUNDLE_EXTENSION}");
            replace_file(&folder, &name, &render::to_toml(bundle)?)?;
        }

        for entry in fs::read_dir(&folder).map_err(Error::on(&folder))? {
            let path = entry.map_err(Error::on(&folder))?.path();
            let host = path.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default();
            if path.extension().is_some_and(|it| it == BUNDLE_EXTENSION)
                && !bundles.contains_key(host)
            {
                fs::remove_file(&path).map_err(Error::on(&path))?;
            }
        }
        Ok(())
    }
}
