//! `tercet role`: roles, by which programs and people get short-lived credentials for a token of
//! OpenID Connect. The server stores a role as a key pair with the id `role/NAME`.

use std::time::Duration;

use clap::Subcommand;
use clap::builder::NonEmptyStringValueParser;
use tercet_proto::admin::v1::{
    CreateRoleRequest, GrantKeyRequest, Key, KeyGrant, RotateKeyRequest, Trust, UpdateRoleRequest,
};
use tercet_proto::credentials::{Authorized, ROLE_PREFIX};
use tercet_proto::rpc;

use crate::error::Error;
use crate::flow::FlowsOption;
use crate::output::{Confirmation, Record, note};
use crate::target::CommonOptions;
use crate::{key, leak, units};

/// Commands of `tercet role`.
#[derive(Debug, Subcommand)]
pub(crate) enum RoleCommand {
    /// Create a role and print its ARN, the value for AWS_ROLE_ARN.
    #[command(after_help = "Examples:
  tercet role create orders --issuer https://kubernetes.default.svc.cluster.local --audience tercet --subject 'system:serviceaccount:shop:*' --grant 'orders*=send,receive'
  tercet role create on-call --issuer https://id.example.com --audience tercet-console --claim email --subject '*@example.com' --max-session 8h --grant '*=operate'")]
    Create {
        /// Name of the role.
        name: String,
        /// The claim `iss` of the tokens. The nodes must have it as --oidc-issuer.
        #[arg(long, value_name = "URL")]
        issuer: String,
        /// The audience that the tokens must have. For the console, that is its client id.
        #[arg(long, value_name = "TEXT")]
        audience: String,
        /// Who may assume the role. One `*` stands for any text.
        #[arg(long, value_name = "PATTERN")]
        subject: String,
        /// The claim that must match the subject, such as email or groups.
        #[arg(long, default_value = "sub", value_name = "NAME")]
        claim: String,
        /// The longest session, from 1m to 12h.
        #[arg(long, default_value = "1h", value_name = "DURATION", value_parser = units::duration)]
        max_session: Duration,
        /// Permissions, as for `tercet key create`. Repeatable.
        #[arg(long = "grant", value_name = "GRANT")]
        grants: Vec<KeyGrant>,
    },
    /// Change whom a role trusts. Running sessions go on if it still trusts their holders.
    #[command(after_help = "Example: tercet role update orders --max-session 2h")]
    Update {
        /// Name of the role.
        name: String,
        #[command(flatten)]
        changes: TrustChanges,
        #[command(flatten)]
        flows: FlowsOption,
    },
    /// List the roles, whom they trust, and their permissions.
    #[command(after_help = "Example: tercet role list")]
    List,
    /// Change the permissions of a role for some patterns. That holds for its running sessions too.
    #[command(after_help = "Example: tercet role grant orders --grant events=subscribe")]
    Grant {
        /// Name of the role.
        name: String,
        /// New permissions for a pattern. `PATTERN=` removes them. Repeatable.
        #[arg(long = "grant", value_name = "GRANT", required = true)]
        grants: Vec<KeyGrant>,
        #[command(flatten)]
        flows: FlowsOption,
    },
    /// End all sessions of a role. Running programs with an SDK of AWS must be restarted then.
    ///
    /// Such an SDK renews its session by the clock, and never after an error. Whoever has a valid
    /// token can begin a new session.
    #[command(after_help = "Example: tercet role end-sessions orders")]
    EndSessions {
        /// Name of the role.
        name: String,
        /// A thief may have a session. Also pause the role's flows to a URL or to another team, and
        /// list the key pairs and roles that it has made.
        #[arg(long)]
        leaked: bool,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Delete a role. Its sessions end.
    #[command(after_help = "Example: tercet role delete orders")]
    Delete {
        /// Name of the role.
        name: String,
        #[command(flatten)]
        flows: FlowsOption,
        /// As for end-sessions.
        #[arg(long, conflicts_with = "flows")]
        leaked: bool,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

/// The options of `tercet role update`.
#[derive(Debug, clap::Args)]
#[group(required = true, multiple = true)]
pub(crate) struct TrustChanges {
    /// The claim `iss` of the tokens.
    #[arg(long, value_name = "URL", value_parser = NonEmptyStringValueParser::new())]
    issuer: Option<String>,
    /// The audience that the tokens must have.
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    audience: Option<String>,
    /// Who may assume the role. One `*` stands for any text.
    #[arg(long, value_name = "PATTERN", value_parser = NonEmptyStringValueParser::new())]
    subject: Option<String>,
    /// The claim that must match the subject.
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    claim: Option<String>,
    /// The longest new session, from 1m to 12h. Running ones keep their end.
    #[arg(long, value_name = "DURATION", value_parser = units::duration)]
    max_session: Option<Duration>,
}

impl From<TrustChanges> for Trust {
    fn from(changes: TrustChanges) -> Self {
        Self {
            issuer: changes.issuer.unwrap_or_default(),
            audience: changes.audience.unwrap_or_default(),
            claim: changes.claim.unwrap_or_default(),
            subject: changes.subject.unwrap_or_default(),
            max_session_s: changes.max_session.map_or(0, seconds_of),
        }
    }
}

/// Runs a command.
pub(crate) async fn run(options: &CommonOptions, command: RoleCommand) -> Result<bool, Error> {
    let to_error = Error::change("role");
    let channel = options.cluster.queue_channel().await?;
    let output = options.output;

    match command {
        RoleCommand::Create { name, issuer, audience, subject, claim, max_session, grants } => {
            let trust = Some(Trust {
                issuer,
                audience,
                claim,
                subject,
                max_session_s: seconds_of(max_session),
            });

            let created = rpc::call(&channel, &CreateRoleRequest { name, trust, grants }).await;
            let arn = created.map_err(to_error)?.arn;
            output.result(&arn, &Record::default().with("arn", arn.as_str()));
        }
        RoleCommand::Update { name, changes, flows } => {
            let request =
                UpdateRoleRequest { name, trust: Some(changes.into()), flows: flows.choice() };
            rpc::call(&channel, &request).await.map_err(to_error)?;
            output.list(&records_of(&channel, &request.name).await?);
        }
        RoleCommand::List => {
            let keys = key::list(&channel).await.map_err(Error::status("role"))?;
            output.list(&keys.iter().filter_map(role_record).collect::<Vec<_>>());
        }
        RoleCommand::Grant { name, grants, flows } => {
            let request = GrantKeyRequest { id: id_of(&name), grants, flows: flows.choice() };
            rpc::call(&channel, &request).await.map_err(to_error)?;
            output.list(&records_of(&channel, &name).await?);
        }
        RoleCommand::EndSessions { name, leaked, confirmation } => {
            note("warning: running programs with an SDK of AWS fail until they are restarted");
            confirmation.confirm(&format!("End all sessions of role {name}?"))?;

            let request = RotateKeyRequest { id: id_of(&name), overlap_ms: 0 };
            rpc::call(&channel, &request).await.map_err(to_error)?;
            let text = format!(
                "the sessions of role {name} have ended; whoever has a valid token can begin a new one"
            );
            output.result(&text, &Record::default().with("name", name));

            if leaked {
                leak::contain(&channel, &request.id).await?;
            }
        }
        RoleCommand::Delete { name, flows, leaked, confirmation } => {
            confirmation.confirm(&format!("Delete role {name}? Its sessions end at once."))?;
            return key::revoke(output, &channel, id_of(&name), flows, leaked).await;
        }
    }
    Ok(true)
}

/// Converts to whole seconds. The result is at least 1, because the server takes 0 to mean its
/// default.
fn seconds_of(max_session: Duration) -> u32 {
    max_session.as_secs().max(1).try_into().unwrap_or(u32::MAX)
}

/// The row of a role that was just changed, as `role list` shows it.
async fn records_of(channel: &Authorized, name: &str) -> Result<Vec<Record>, Error> {
    let keys = key::list(channel).await.map_err(Error::status("role"));
    let keys = keys.map_err(Error::after("the role was changed"))?;
    Ok(keys.iter().filter(|key| key.id == id_of(name)).filter_map(role_record).collect())
}

fn id_of(name: &str) -> String {
    format!("{ROLE_PREFIX}{name}")
}

/// Returns `None` for a key pair.
fn role_record(key: &Key) -> Option<Record> {
    let Trust { issuer, audience, claim, subject, max_session_s } = key.trust.clone()?;
    let record = Record::default()
        .with("name", key.id.strip_prefix(ROLE_PREFIX)?)
        .with("issuer", issuer)
        .with("audience", audience)
        .with("claim", claim)
        .with("subject", subject)
        .with("grants", key.grants.iter().map(KeyGrant::to_string).collect::<Vec<_>>())
        .with_duration("max_session_ms", u64::from(max_session_s) * 1_000)
        .with_time("last_used_ms", key.last_used_ms)
        .with("creator", key.creator.as_str())
        .wide()
        .with("changed_by", key.changed_by.clone())
        .wide();
    Some(record)
}
