//! `tercet key`: key pairs and their permissions. A key pair is a client's credential for the queue
//! server: a public id and a secret. A secret is printed only once, when it is created.

use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Subcommand;
use tercet_proto::admin::v1::keys_client::KeysClient;
use tercet_proto::admin::v1::{
    CreateKeyRequest, GrantKeyRequest, Key, KeyGrant, ListKeysRequest, RevokeKeyRequest,
    RotateKeyRequest,
};
use tercet_proto::credentials::Authorized;
use tonic::Status;

use crate::cluster_dir::NodeKind;
use crate::connection;
use crate::error::Error;
use crate::limits::LIST_PAGE_SIZE;
use crate::output::{Confirmation, Record};
use crate::target::{CommonOptions, all_pages};
use crate::units::{self, millis};

/// Commands of `tercet key`.
#[derive(Debug, Subcommand)]
pub(crate) enum KeyCommand {
    /// Create the operator's key pair for a new cluster, and write it to a file. The key pair has
    /// all permissions. Pass the file to each node with --operator-key.
    #[command(after_help = "Example: tercet key init operator.key")]
    Init {
        /// The new file.
        file: PathBuf,
    },
    /// Create a key pair and print its id and secret.
    #[command(after_help = "Examples:
  tercet key create --grant 'orders*=send,receive'

To use the key pair with --key, save it in a file with mode 600:
  (umask 077 && tercet key create --grant 'orders*=send,receive' > orders.key)")]
    Create {
        /// Permissions: PATTERN=send,receive,manage. `orders*` matches a prefix, `*` everything.
        /// Without any, the key can only read the status of nodes. Repeatable.
        #[arg(long = "grant", value_name = "GRANT", value_parser = parse_grant)]
        grants: Vec<KeyGrant>,
    },
    /// List all key pairs without their secrets.
    #[command(after_help = "Example: tercet key list")]
    List,
    /// Create a new secret for a key pair and print it.
    #[command(after_help = "Example: tercet key rotate AKIDx --overlap 1h")]
    Rotate {
        /// Id of the key pair.
        id: String,
        /// Time for which the old secret stays valid.
        #[arg(long, default_value = "0s", value_name = "DURATION", value_parser = units::duration)]
        overlap: Duration,
    },
    /// Change the permissions of a key pair for some patterns. The other permissions stay.
    #[command(after_help = "Example: tercet key grant AKIDx --grant orders=send")]
    Grant {
        /// Id of the key pair.
        id: String,
        /// New permissions for a pattern, as for `create`. `PATTERN=` removes them. Repeatable.
        #[arg(long = "grant", value_name = "GRANT", value_parser = parse_grant, required = true)]
        grants: Vec<KeyGrant>,
    },
    /// Delete a key pair.
    #[command(after_help = "Example: tercet key revoke AKIDx")]
    Revoke {
        /// Id of the key pair.
        id: String,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

/// Parses `PATTERN=send,receive,manage`. The list of permissions may be empty.
fn parse_grant(text: &str) -> Result<KeyGrant, String> {
    let (pattern, permissions) = text.split_once('=').ok_or("write PATTERN=send,receive,manage")?;
    let mut grant = KeyGrant { pattern: pattern.to_owned(), ..KeyGrant::default() };
    for permission in permissions.split(',').filter(|_| !permissions.is_empty()) {
        match permission {
            "send" => grant.send = true,
            "receive" => grant.receive = true,
            "manage" => grant.manage = true,
            other => return Err(format!("{other:?} is not one of send, receive, manage")),
        }
    }
    Ok(grant)
}

/// Runs a command.
pub(crate) async fn run(options: &CommonOptions, command: KeyCommand) -> Result<bool, Error> {
    let output = options.output;
    let to_error = |status: Status| Error::call::<&str>("key")(status.message());
    match command {
        KeyCommand::Init { file } => {
            let name = file.display().to_string();
            if !create_operator_key(&file)? {
                return Err(Error::Other(format!("{name} exists; choose a new file")));
            }
            let text = format!("operator's key pair written to {name}");
            output.result(&text, &Record::default().with("file", name));
        }
        KeyCommand::Create { grants } => {
            let mut client = connect(options).await?;
            let key = client.create_key(CreateKeyRequest { grants }).await.map_err(to_error)?;
            let key = key.into_inner();
            let text = format!("{} {}", key.id, key.secret);
            output.result(&text, &Record::default().with("id", key.id).with("secret", key.secret));
        }
        KeyCommand::List => {
            let keys = list(&connect(options).await?).await.map_err(to_error)?;
            output.list(&keys.iter().map(key_record).collect::<Vec<_>>());
        }
        KeyCommand::Rotate { id, overlap } => {
            let mut client = connect(options).await?;
            let request = RotateKeyRequest { id: id.clone(), overlap_ms: millis(overlap) };
            let secret = client.rotate_key(request).await.map_err(to_error)?.into_inner().secret;
            let record = Record::default().with("id", id).with("secret", secret.as_str());
            output.result(&secret, &record);
        }
        KeyCommand::Grant { id, grants } => {
            let mut client = connect(options).await?;
            let request = GrantKeyRequest { id: id.clone(), grants };
            client.grant_key(request).await.map_err(to_error)?;
            let keys = list(&client).await.map_err(to_error)?;
            let key = keys.iter().filter(|key| key.id == id);
            output.list(&key.map(key_record).collect::<Vec<_>>());
        }
        KeyCommand::Revoke { id, confirmation } => {
            let mut client = connect(options).await?;
            confirmation
                .confirm(&format!("Delete key pair {id}? Its clients lose access at once."))?;
            client.revoke_key(RevokeKeyRequest { id: id.clone() }).await.map_err(to_error)?;
            output.result(&format!("key pair {id} deleted"), &Record::default().with("id", id));
        }
    }
    Ok(true)
}

async fn list(client: &KeysClient<Authorized>) -> Result<Vec<Key>, Status> {
    let keys = all_pages(|after| {
        let mut client = client.clone();
        async move {
            let page = ListKeysRequest { after, limit: LIST_PAGE_SIZE };
            let page = client.list_keys(page).await?.into_inner();
            Ok((page.keys, page.next))
        }
    });
    keys.await
}

/// A connection to the first queue node that can be reached.
async fn connect(options: &CommonOptions) -> Result<KeysClient<Authorized>, Error> {
    let cluster = options.cluster.nodes().await?;
    let mut last_error = Err(Error::Other("the cluster has no queue nodes".to_owned()));
    for node in cluster.of(NodeKind::Queue) {
        match connection::connected(&node.grpc).await {
            Ok(channel) => return Ok(KeysClient::new(channel)),
            Err(error) => last_error = Err(error),
        }
    }
    last_error
}

/// Writes a new key pair for the operator to `file`. Returns `false`, and changes nothing, if the
/// file exists.
pub(crate) fn create_operator_key(file: &Path) -> Result<bool, Error> {
    let created = File::options().write(true).create_new(true).mode(0o600).open(file);
    let mut output = match created {
        Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => return Ok(false),
        created => created.map_err(Error::on(file))?,
    };
    let text = format!("AKIDoperator {:032x}\n", rand::random::<u128>());
    output.write_all(text.as_bytes()).and_then(|()| output.sync_all()).map_err(Error::on(file))?;
    Ok(true)
}

fn key_record(key: &Key) -> Record {
    let grants = key.grants.iter().map(|grant| {
        let permissions =
            [(grant.send, "send"), (grant.receive, "receive"), (grant.manage, "manage")];
        let permissions =
            permissions.iter().filter(|(is_given, _)| *is_given).map(|(_, name)| *name);
        format!("{}={}", grant.pattern, permissions.collect::<Vec<_>>().join(","))
    });
    Record::default().with("id", key.id.as_str()).with("grants", grants.collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grant_is_a_pattern_with_permissions() {
        let send_and_receive =
            KeyGrant { pattern: "or*".to_owned(), send: true, receive: true, manage: false };
        assert_eq!(parse_grant("or*=send,receive"), Ok(send_and_receive.clone()));
        let no_permissions = KeyGrant { pattern: "or*".to_owned(), ..KeyGrant::default() };
        assert_eq!(parse_grant("or*="), Ok(no_permissions));
        for bad in ["", "or*", "or*=dance", "or*=send,"] {
            assert!(parse_grant(bad).is_err(), "{bad:?}");
        }
        let key = Key { id: "AKIDx".to_owned(), grants: vec![send_and_receive], ..Key::default() };
        assert_eq!(key_record(&key).json()["grants"][0], "or*=send,receive");
    }
}
