//! `tercet key`: key pairs and their permissions. A key pair is a client's credential for the queue
//! server: a public id and a secret. A secret is printed only once, when it is created.

use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{ArgGroup, Subcommand};
use tercet_proto::admin::v1::{
    CreateKeyRequest, FlowChoice, GrantKeyRequest, Key, KeyGrant, ListKeysRequest,
    RevokeKeyRequest, RotateDataKeyRequest, RotateKeyRequest, UpdateKeyRequest,
};
use tercet_proto::credentials::{Authorized, ROLE_PREFIX};
use tercet_proto::rpc;
use tonic::Status;

use crate::connection;
use crate::error::Error;
use crate::files::sync_parent;
use crate::flow::FlowsOption;
use crate::leak;
use crate::limits::{LIST_PAGE_SIZE, STATUS_POLL_INTERVAL};
use crate::output::{Confirmation, Output, Record, note};
use crate::target::{CommonOptions, all_pages};
use crate::time::own_time_ms;
use crate::units::{self, format_time_ms, millis};

/// The id of the key pair in the file that each node has.
pub(crate) const OPERATOR_ID: &str = "AKIDoperator";
/// The id of the published key pair of a local cluster.
pub(crate) const LOCAL_ID: &str = "AKIDlocal";

/// Commands of `tercet key`.
#[derive(Debug, Subcommand)]
pub(crate) enum KeyCommand {
    /// Create a key pair and print its id and secret.
    #[command(after_help = "Examples:
  tercet key create --grant 'orders*=send,receive'
  tercet key create --name dashboard --expires 90d --grant '*=read'
  tercet key create --grant 'orders=send,receive' --out orders.key")]
    Create {
        /// Write the id and the secret to this new file, which --key reads, instead of printing
        /// them.
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
        /// What the key pair is for.
        #[arg(long, value_name = "TEXT")]
        name: Option<String>,
        /// When it expires: a duration from now such as 90d, or an RFC 3339 time. Default: never.
        #[arg(long, value_name = "WHEN", value_parser = units::expiry_ms)]
        expires: Option<u64>,
        /// Permissions: PATTERN=read,send,receive,subscribe,operate,manage. `orders*` matches a
        /// prefix, `*` everything. `read` shows settings and counts, but no messages; every other
        /// permission includes it. `subscribe` covers one's own subscriptions. `operate` pauses,
        /// limits and redrives. `manage` includes both. Without any, the key can only read the
        /// status of nodes. Repeatable.
        #[arg(long = "grant", value_name = "GRANT")]
        grants: Vec<KeyGrant>,
    },
    /// List all key pairs without their secrets.
    #[command(after_help = "Example: tercet key list")]
    List,
    /// Change the name or the expiry of a key pair.
    #[command(after_help = "Examples:
  tercet key update AKIDx --name billing --expires 90d
  tercet key update AKIDx --expires never")]
    #[command(group = ArgGroup::new("change").required(true).multiple(true))]
    Update {
        /// Id or name of the key pair.
        #[arg(value_name = "KEY")]
        id: String,
        /// What the key pair is for.
        #[arg(long, value_name = "TEXT", group = "change")]
        name: Option<String>,
        /// When it expires: a duration from now such as 90d, an RFC 3339 time, or `never`.
        #[arg(long, value_name = "WHEN", value_parser = units::expiry_ms, group = "change")]
        expires: Option<u64>,
    },
    /// Create a new secret for a key pair, and print its id and that secret. Its id, its
    /// permissions and its expiry stay.
    #[command(after_help = "Examples:
  tercet key rotate billing --overlap 1h
  tercet key rotate billing --leaked")]
    Rotate {
        /// Id or name of the key pair.
        #[arg(value_name = "KEY")]
        id: String,
        /// Time for which the old secret stays valid. Those of earlier rotations end no later.
        #[arg(long, default_value = "7d", value_name = "DURATION", value_parser = units::duration)]
        overlap: Duration,
        /// A thief may have the old secret. End it at once, pause the key pair's flows to a URL or
        /// to another team, and list the key pairs and roles that it has made.
        #[arg(long, conflicts_with = "overlap")]
        leaked: bool,
    },
    /// Encrypt new messages with a new data key, and finish a rotation of the cluster key.
    ///
    /// To replace the cluster key, first append the new key to its file on each node, and restart
    /// the nodes one by one. After this command they need only the new key. No client is affected.
    #[command(after_help = "Example: tercet key rotate-data")]
    RotateData,
    /// Change the permissions of a key pair for some patterns. The other permissions stay.
    #[command(after_help = "Example: tercet key grant AKIDx --grant orders=send")]
    Grant {
        /// Id or name of the key pair.
        #[arg(value_name = "KEY")]
        id: String,
        /// New permissions for a pattern, as for `create`. `PATTERN=` removes them. Repeatable.
        #[arg(long = "grant", value_name = "GRANT", required = true)]
        grants: Vec<KeyGrant>,
        #[command(flatten)]
        flows: FlowsOption,
    },
    /// Delete a key pair.
    #[command(after_help = "Example: tercet key revoke AKIDx")]
    Revoke {
        /// Id or name of the key pair.
        #[arg(value_name = "KEY")]
        id: String,
        #[command(flatten)]
        flows: FlowsOption,
        /// A thief may have it. Also pause its flows to a URL or to another team, and list the key
        /// pairs and roles that it has made. This works for role/NAME too, and by its id for one
        /// that is already deleted.
        #[arg(long, conflicts_with = "flows")]
        leaked: bool,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

/// Runs a command.
pub(crate) async fn run(options: &CommonOptions, command: KeyCommand) -> Result<bool, Error> {
    let output = options.output;
    let to_error = Error::status("key");
    let channel = options.cluster.queue_channel().await?;

    match command {
        KeyCommand::Create { out, name, expires, grants } => {
            let request = CreateKeyRequest {
                grants,
                name: name.unwrap_or_default(),
                expires_ms: expires.unwrap_or_default(),
            };
            let (text, record) = create(&channel, &request, out.as_deref()).await?;
            output.result(&text, &record);
        }
        KeyCommand::List => {
            let keys = list(&channel).await.map_err(to_error)?;
            output.list(
                &keys.iter().filter(|key| key.trust.is_none()).map(key_record).collect::<Vec<_>>(),
            );
        }
        KeyCommand::Update { id, name, expires } => {
            let request = UpdateKeyRequest {
                id: find_stored_id(&channel, id).await?,
                name,
                expires_ms: expires,
            };
            rpc::call(&channel, &request).await.map_err(Error::change("key"))?;
            let records = records_of(&channel, &request.id).await.map_err(to_error);
            output.list(&records.map_err(Error::after("the key pair was changed"))?);
        }
        KeyCommand::Rotate { id, overlap, leaked } => {
            let id = find_id_to_end(&channel, id, leaked).await?;
            if id.starts_with(ROLE_PREFIX) {
                return Err(Error::InvalidArgument(
                    "a role has no secret; see: tercet role end-sessions --help".to_owned(),
                ));
            }

            let overlap = if leaked { Duration::ZERO } else { overlap };
            rotate(output, &channel, &id, overlap, leaked).await?;
        }
        KeyCommand::RotateData => rotate_data(output, &channel).await?,
        KeyCommand::Grant { id, grants, flows } => {
            let request = GrantKeyRequest {
                id: find_stored_id(&channel, id).await?,
                grants,
                flows: flows.choice(),
            };
            rpc::call(&channel, &request).await.map_err(Error::change("key"))?;
            let records = records_of(&channel, &request.id).await.map_err(to_error);
            output.list(&records.map_err(Error::after("the key pair was changed"))?);
        }
        KeyCommand::Revoke { id, flows, leaked, confirmation } => {
            let id = find_id_to_end(&channel, id, leaked).await?;
            confirmation.confirm(&format!("Delete {id}? Its clients lose access at once."))?;
            return revoke(output, &channel, id, flows, leaked).await;
        }
    }
    Ok(true)
}

async fn rotate(
    output: Output,
    channel: &Authorized,
    id: &str,
    overlap: Duration,
    is_leaked: bool,
) -> Result<(), Error> {
    if is_leaked {
        check_is_not_own(id)?;
    }

    let keys = list(channel).await.map_err(Error::status("key"))?;
    let expires_ms = keys.iter().find(|key| key.id == id).map_or(0, |key| key.expires_ms);

    let request = RotateKeyRequest { id: id.to_owned(), overlap_ms: millis(overlap) };
    let secret = rpc::call(channel, &request).await.map_err(Error::change("key"))?.secret;
    output.result(
        &format!("{id} {secret}"),
        &Record::default().with("id", id).with("secret", secret.as_str()),
    );

    let mut end_ms = own_time_ms().saturating_add(request.overlap_ms);
    if expires_ms > 0 {
        end_ms = end_ms.min(expires_ms);
        let expiry = format_time_ms(expires_ms);
        note(&format!(
            "warning: its expiry stays {expiry}; extend it with: tercet key update {id} --expires 90d"
        ));
    }
    if end_ms <= own_time_ms() {
        note("the old secret has ended");
    } else {
        let end = format_time_ms(end_ms);
        note(&format!(
            "the old secret works until {end}; if it has leaked, run: tercet key rotate {id} --leaked"
        ));
    }

    if is_leaked {
        leak::contain(channel, id).await?;
    }
    Ok(())
}

/// Deletes a key pair or a role. Returns whether it has existed.
pub(crate) async fn revoke(
    output: Output,
    channel: &Authorized,
    id: String,
    flows: FlowsOption,
    is_leaked: bool,
) -> Result<bool, Error> {
    let mut request = RevokeKeyRequest { id, flows: flows.choice() };
    let mut exists = true;
    if is_leaked {
        check_is_not_own(&request.id)?;
        // Revoke the secret first, even while a shard with flows is down. The thief may have
        // deleted it already.
        request.flows = FlowChoice::Keep.into();
        exists = !records_of(channel, &request.id).await.map_err(Error::status("key"))?.is_empty();
    }

    let id = request.id.as_str();
    if exists {
        rpc::call(channel, &request).await.map_err(Error::change(id))?;
        output.result(&format!("{id} deleted"), &Record::default().with("id", id));
    } else {
        note(&format!("warning: {id} does not exist; it is mistyped, or was deleted before"));
    }

    if is_leaked {
        leak::contain(channel, id).await?;
    }
    Ok(exists)
}

/// Fails if `id` is this command's own key pair. After revoking its own secret, the command could
/// not pause any flow.
fn check_is_not_own(id: &str) -> Result<(), Error> {
    if connection::credentials().is_some_and(|own| own.id() == id) {
        return Err(Error::Other(format!(
            "this command runs as {id} itself; use another key pair with --key, such as the operator's"
        )));
    }
    Ok(())
}

/// Creates a new data key, and waits until it is in use. A secret that is rotated next is then
/// stored under the new key.
async fn rotate_data(output: Output, channel: &Authorized) -> Result<(), Error> {
    let reply = rpc::call(channel, &RotateDataKeyRequest {}).await.map_err(Error::change("key"))?;
    tokio::time::sleep(Duration::from_millis(reply.active_in_ms) + STATUS_POLL_INTERVAL).await;

    let cluster_key = if reply.cluster_key_changed {
        "The cluster key is replaced: the nodes now need only the last line of its file. Keep \
         the earlier lines for as long as you keep earlier backups"
    } else {
        "The cluster key is unchanged. To replace it, add the new one and restart the nodes first"
    };
    let record = Record::default()
        .with("data_keys", reply.data_keys)
        .with("cluster_key", reply.cluster_key)
        .with("cluster_key_changed", reply.cluster_key_changed);
    output.result(&format!("data key {} created. {cluster_key}", reply.data_keys), &record);
    Ok(())
}

/// The id of the only key pair with this name. An id is returned as it is.
pub(crate) async fn find_id(channel: &Authorized, id_or_name: String) -> Result<String, Error> {
    if id_or_name.starts_with("AKID") || id_or_name.starts_with(ROLE_PREFIX) {
        return Ok(id_or_name);
    }

    let keys = list(channel).await.map_err(Error::status("key"))?;
    let named = keys.iter().filter(|key| !key.name.is_empty() && key.name == id_or_name);
    match &named.map(|key| key.id.as_str()).collect::<Vec<_>>()[..] {
        [id] => Ok((*id).to_owned()),
        [] => Err(Error::Other(format!(
            "no key pair has the name {id_or_name:?}; see: tercet key list"
        ))),
        ids => Err(Error::Other(format!(
            "several key pairs have the name {id_or_name:?}; use one of their ids: {}",
            ids.join(", ")
        ))),
    }
}

/// As [`find_id`], for a command that changes the key pair.
async fn find_stored_id(channel: &Authorized, id_or_name: String) -> Result<String, Error> {
    if id_or_name == OPERATOR_ID {
        let reason = "the operator's key pair is a file on each node; to replace it, see docs/operate/leak.md";
        return Err(Error::InvalidArgument(reason.to_owned()));
    }
    find_id(channel, id_or_name).await
}

/// As [`find_stored_id`], with a warning: a thief may have given the name of the stolen key pair to
/// another one.
async fn find_id_to_end(
    channel: &Authorized,
    id_or_name: String,
    is_leaked: bool,
) -> Result<String, Error> {
    let id = find_stored_id(channel, id_or_name.clone()).await?;
    if is_leaked && id != id_or_name {
        note(&format!(
            "warning: a thief can exchange names; check that {id} is the id that has leaked"
        ));
    }
    Ok(id)
}

/// Creates a key pair. Returns the result for people and for scripts, which has the secret unless
/// that is written to the new file `out`.
pub(crate) async fn create(
    channel: &Authorized,
    request: &CreateKeyRequest,
    out: Option<&Path>,
) -> Result<(String, Record), Error> {
    // The file comes first, because a secret that cannot be saved is lost.
    if let Some(file) = out
        && !create_private(file, "")?
    {
        return Err(Error::Other(format!("{} exists; choose a new file", file.display())));
    }

    let key = rpc::call(channel, request).await.map_err(|status| {
        if let Some(file) = out {
            // The call's error matters more than an empty file that stays.
            let _ = std::fs::remove_file(file);
        }
        Error::change("key")(status)
    })?;

    let line = format!("{} {}", key.id, key.secret);
    let record = Record::default().with("id", key.id.as_str());
    let Some(file) = out else { return Ok((line, record.with("secret", key.secret))) };

    let done = format!("key pair {} was created", key.id);
    write_durably(file, &(line + "\n")).map_err(Error::on(file)).map_err(Error::after(&done))?;
    let name = file.display().to_string();
    Ok((format!("key pair {} written to {name}", key.id), record.with("file", name)))
}

fn write_durably(file: &Path, text: &str) -> std::io::Result<()> {
    let mut output = File::create(file)?;
    output.write_all(text.as_bytes())?;
    output.sync_all()
}

/// All key pairs and roles, from all pages.
pub(crate) async fn list(channel: &Authorized) -> Result<Vec<Key>, Status> {
    let keys = all_pages(|after| async move {
        let page = rpc::call(channel, &ListKeysRequest { after, limit: LIST_PAGE_SIZE }).await?;
        Ok((page.keys, page.next))
    });
    keys.await
}

/// The row of one key pair, as `key list` shows it.
async fn records_of(channel: &Authorized, id: &str) -> Result<Vec<Record>, Status> {
    Ok(list(channel).await?.iter().filter(|key| key.id == id).map(key_record).collect())
}

/// Writes a new key pair for the operator to `file`. Returns `false` if the file exists.
pub(crate) fn create_operator_key(file: &Path) -> Result<bool, Error> {
    create_private(file, &format!("{OPERATOR_ID} {:032x}\n", rand::random::<u128>()))
}

/// Writes a new cluster key to `file`. Returns `false` if the file exists.
pub(crate) fn create_cluster_key(file: &Path) -> Result<bool, Error> {
    create_private(file, &(random_secret() + "\n"))
}

/// 256 random bits, in hexadecimal digits.
pub(crate) fn random_secret() -> String {
    let [high, low] = rand::random::<[u128; 2]>();
    format!("{high:032x}{low:032x}")
}

/// Creates a file with mode 600. Returns `false`, and changes nothing, if the file exists.
pub(crate) fn create_private(file: &Path, text: &str) -> Result<bool, Error> {
    let created = File::options().write(true).create_new(true).mode(0o600).open(file);
    let mut output = match created {
        Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => return Ok(false),
        created => created.map_err(Error::on(file))?,
    };

    if let Err(error) = output.write_all(text.as_bytes()).and_then(|()| output.sync_all()) {
        // The next attempt would keep an empty or partial file as the secret.
        let _ = std::fs::remove_file(file);
        return Err(Error::on(file)(error));
    }
    sync_parent(file)?;
    Ok(true)
}

fn key_record(key: &Key) -> Record {
    let grants = key.grants.iter().map(KeyGrant::to_string);
    Record::default()
        .with("id", key.id.as_str())
        .with("name", key.name.as_str())
        .with("grants", grants.collect::<Vec<_>>())
        .with_time("expires_ms", key.expires_ms)
        .with_time("last_used_ms", key.last_used_ms)
        .with_time("created_ms", key.created_ms)
        .wide()
        .with_time("rotated_ms", key.rotated_ms)
        .wide()
        .with("creator", key.creator.as_str())
        .wide()
        .with("person", key.creator_person.as_str())
        .wide()
        .with("changed_by", key.changed_by.clone())
        .wide()
}

#[cfg(test)]
mod tests {
    use std::str::FromStr as _;

    use super::*;

    #[test]
    fn a_grant_is_a_pattern_with_permissions() {
        let send_and_receive = KeyGrant {
            pattern: "or*".to_owned(),
            send: true,
            receive: true,
            ..KeyGrant::default()
        };
        assert_eq!(KeyGrant::from_str("or*=send,receive"), Ok(send_and_receive.clone()));
        let no_permissions = KeyGrant { pattern: "or*".to_owned(), ..KeyGrant::default() };
        assert_eq!(KeyGrant::from_str("or*="), Ok(no_permissions));
        for bad in ["", "or*", "or*=dance", "or*=send,"] {
            assert!(KeyGrant::from_str(bad).is_err(), "{bad:?}");
        }
        let key = Key { id: "AKIDx".to_owned(), grants: vec![send_and_receive], ..Key::default() };
        assert_eq!(key_record(&key).json()["grants"][0], "or*=send,receive");
        assert_eq!(KeyGrant::from_str("*=read").map(|grant| grant.read), Ok(true));
    }

    #[tokio::test]
    async fn a_change_without_a_reply_may_have_been_made() {
        let (_listener, node) = crate::admin::tests::silent();
        let channel = connection::connected(&node.grpc).await.expect("the node accepts it");
        tokio::time::pause();

        let created = create(&channel, &CreateKeyRequest::default(), None).await;
        let error = created.expect_err("the node is silent").to_string();
        assert!(error.contains("may have been made"), "{error}");
    }
}
