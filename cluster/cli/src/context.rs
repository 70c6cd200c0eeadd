//! `tercet context`: saves clusters under names, like the contexts of kubectl. A context stores the
//! addresses of nodes and the paths of credential files. It never stores a secret itself.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Subcommand;
use serde::{Deserialize, Serialize};

use crate::connection::CredentialFiles;
use crate::error::Error;
use crate::files::is_present;
use crate::names::without_port;
use crate::output::Record;
use crate::target::CommonOptions;

/// Commands of `tercet context`.
#[derive(Debug, Subcommand)]
pub(crate) enum ContextCommand {
    /// Save a cluster under a name, by --server and the credentials for it.
    #[command(
        after_help = "Example: tercet context set prod --server 10.0.0.1:7101 --key ann.key --certs ca.crt"
    )]
    Set {
        /// Name of the context.
        name: String,
    },
    /// List all contexts.
    #[command(after_help = "Example: tercet context list")]
    List,
    /// Use a context wherever no cluster is named.
    #[command(after_help = "Examples:
  tercet context use prod
  tercet context use --none")]
    Use {
        /// Name of the context.
        #[arg(required_unless_present = "none")]
        name: Option<String>,
        /// Use no context, so that commands go to the local cluster or the test server.
        #[arg(long, conflicts_with = "name")]
        none: bool,
    },
    /// Refuse every change to the cluster of a context, unless the command has --context. Commands
    /// that only read still work without it.
    #[command(after_help = "Example: tercet context protect prod")]
    Protect {
        /// Name of the context.
        name: String,
        /// End the protection.
        #[arg(long)]
        off: bool,
    },
    /// Delete a context. The cluster is not touched.
    #[command(after_help = "Example: tercet context delete prod")]
    Delete {
        /// Name of the context.
        name: String,
    },
}

/// All saved contexts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Contexts {
    /// The name of the context that is used when a command names no cluster.
    #[serde(default)]
    pub(crate) current: Option<String>,
    #[serde(default)]
    contexts: BTreeMap<String, SavedContext>,
}

/// A saved cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedContext {
    pub(crate) servers: Vec<String>,
    /// A change must name this context with `--context`.
    #[serde(default)]
    pub(crate) protected: bool,
    #[serde(flatten)]
    pub(crate) credentials: CredentialFiles,
    /// The host in the URLs of its queues, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    endpoint: Option<String>,
}

impl SavedContext {
    /// Whether a URL with this host certainly belongs to this cluster. A loopback host never does,
    /// because it may be a test server.
    pub(crate) fn is_at(&self, host: &str) -> bool {
        let is_local = host == "localhost" || host == "[::1]" || host.starts_with("127.");
        let mut hosts = self.servers.iter().chain(&self.endpoint).map(|it| without_port(it));
        !is_local && hosts.any(|own| own.eq_ignore_ascii_case(host))
    }
}

impl Contexts {
    fn path() -> Result<PathBuf, Error> {
        if let Some(path) = std::env::var_os("TERCET_CONTEXTS") {
            return Ok(path.into());
        }

        let home =
            std::env::var_os("HOME").ok_or_else(|| Error::Other("HOME is not set".to_owned()))?;
        Ok(PathBuf::from(home).join(".config/tercet/contexts.json"))
    }

    /// Reads the contexts. Without a file there are none.
    pub(crate) fn read() -> Result<Self, Error> {
        let Ok(path) = Self::path() else { return Ok(Self::default()) };
        match std::fs::read(&path) {
            Ok(bytes) => {
                serde_json::from_slice(&bytes).map_err(|error| Error::on(&path)(error.into()))
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(Error::on(&path)(error)),
        }
    }

    fn write(&self) -> Result<(), Error> {
        let path = Self::path()?;
        let folder = path.parent().map(Path::to_owned).unwrap_or_default();
        std::fs::create_dir_all(&folder).map_err(Error::on(&folder))?;

        let text =
            serde_json::to_string_pretty(self).map_err(|error| Error::on(&path)(error.into()))?;
        let temporary = path.with_extension("new");
        std::fs::write(&temporary, text + "\n").map_err(Error::on(&temporary))?;
        std::fs::rename(&temporary, &path).map_err(Error::on(&path))
    }

    /// Fails if the context `name` is that of another cluster than the one with the certificate in
    /// `certs`. If the saved certificate is gone, its folder has moved, and a common server shows
    /// that it is this one.
    pub(crate) fn check_free_for(
        &self,
        name: &str,
        servers: &[String],
        certs: &Path,
    ) -> Result<(), Error> {
        let Some(context) = self.contexts.get(name) else { return Ok(()) };
        if let Some(saved_certs) = &context.credentials.certs {
            let is_same_cluster = match saved_certs.canonicalize() {
                Ok(saved) => certs.canonicalize().is_ok_and(|own| own == saved),
                Err(_) => context.servers.iter().any(|server| servers.contains(server)),
            };
            if is_same_cluster {
                return Ok(());
            }
        }

        Err(Error::Other(format!(
            "the context {name} belongs to another cluster, or to another copy of this folder; give a new cluster \
             another name, or run: tercet context delete {name}"
        )))
    }

    /// Saves the addresses and the credentials of a context. It becomes the current one if it is
    /// new, and no other is. Returns whether it is the current one.
    pub(crate) fn save(
        mut self,
        name: &str,
        servers: Vec<String>,
        endpoint: &str,
        key: &Path,
        certs: &Path,
    ) -> Result<bool, Error> {
        if !self.contexts.contains_key(name) {
            self.current.get_or_insert_with(|| name.to_owned());
        }

        let context = self.contexts.entry(name.to_owned()).or_default();
        context.servers = servers;
        context.endpoint = Some(endpoint.to_owned());
        context.credentials.certs = Some(certs.canonicalize().map_err(Error::on(certs))?);
        // A person's own key pair stays, even if its file cannot be examined now.
        let saved_key = context.credentials.key.as_ref();
        if saved_key.is_none_or(|saved| matches!(is_present(saved), Ok(false))) {
            context.credentials.key = Some(key.canonicalize().map_err(Error::on(key))?);
        }

        self.write()?;
        Ok(self.current.as_deref() == Some(name))
    }

    /// The name of a protected context that has one of these addresses.
    pub(crate) fn protected_at(&self, servers: &[String]) -> Option<&str> {
        let mut protected = self.contexts.iter().filter(|(_, context)| context.protected);
        let found =
            protected.find(|(_, context)| context.servers.iter().any(|it| servers.contains(it)));
        found.map(|(name, _)| name.as_str())
    }

    /// The context with this name. Fails if there is none.
    pub(crate) fn find(&self, name: &str) -> Result<&SavedContext, Error> {
        self.contexts.get(name).ok_or_else(|| {
            let advice = "save it with: tercet context set";
            Error::Other(format!("context {name:?} not found; {advice} {name} --server HOST:PORT"))
        })
    }
}

/// Runs a command.
pub(crate) fn run(options: &CommonOptions, command: ContextCommand) -> Result<bool, Error> {
    let mut contexts = Contexts::read()?;
    let (text, name) = match command {
        ContextCommand::Set { name } => {
            let servers = options.cluster.server.clone();
            if servers.is_empty() {
                let reason = "name a node of the cluster with --server HOST:PORT";
                return Err(Error::Other(reason.to_owned()));
            }

            let credentials = options.cluster.credentials.absolute()?;
            // New addresses must not end the protection.
            let protected = contexts.find(&name).is_ok_and(|earlier| earlier.protected);
            contexts.contexts.insert(
                name.clone(),
                SavedContext { servers, protected, credentials, endpoint: None },
            );
            (format!("context {name} saved"), name)
        }
        ContextCommand::List => {
            let records = contexts.contexts.iter().map(|(name, context)| {
                Record::default()
                    .with("context", name.as_str())
                    .with("current", contexts.current.as_ref() == Some(name))
                    .with("protected", context.protected)
                    .with("servers", context.servers.clone())
            });
            options.output.list(&records.collect::<Vec<_>>());
            return Ok(true);
        }
        ContextCommand::Use { name: None, .. } => {
            contexts.current = None;
            ("no context is in use".to_owned(), String::new())
        }
        ContextCommand::Protect { name, off } => {
            let context = SavedContext { protected: !off, ..contexts.find(&name)?.clone() };
            contexts.contexts.insert(name.clone(), context);
            let text = if off {
                format!("context {name} is not protected")
            } else {
                format!("context {name} is protected: a change needs --context {name}")
            };
            (text, name)
        }
        ContextCommand::Use { name: Some(name), .. } => {
            contexts.find(&name)?;
            contexts.current = Some(name.clone());
            (format!("switched to context {name}"), name)
        }
        ContextCommand::Delete { name } => {
            contexts.find(&name)?;
            contexts.contexts.remove(&name);
            if contexts.current.as_ref() == Some(&name) {
                contexts.current = None;
            }
            (format!("context {name} deleted"), name)
        }
    };

    contexts.write()?;
    options.output.result(&text, &Record::default().with("context", name));
    Ok(true)
}
