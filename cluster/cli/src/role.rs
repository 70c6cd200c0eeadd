//! `tercet role`: roles, by which programs and people get short-lived credentials for a token of OpenID Connect.
//! The server stores a role as a key pair with the id `role/NAME`.

use std::time::Duration;

use clap::Subcommand;
use tercet_proto::admin::v1::{
    CreateRoleRequest, GrantKeyRequest, Key, KeyGrant, RevokeKeyRequest, RotateKeyRequest, Trust,
};
use tercet_proto::credentials::{Authorized, ROLE_PREFIX};
use tercet_proto::rpc;
use tonic::Status;

use crate::error::Error;
use crate::output::{Confirmation, Record};
use crate::queue::inflows;
use crate::target::CommonOptions;
use crate::{key, units};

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
        /// Resume what a deleted role with this name has set up. Without this, such a name is refused.
        #[arg(long)]
        resume_flows: bool,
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
    },
    /// End all sessions of a role. Whoever has a valid token can begin a new one.
    #[command(after_help = "Example: tercet role end-sessions orders")]
    EndSessions {
        /// Name of the role.
        name: String,
    },
    /// Delete a role. Its sessions end, and its subscriptions, dead-letter policies, schedules and redrives are suspended.
    #[command(after_help = "Example: tercet role delete orders")]
    Delete {
        /// Name of the role.
        name: String,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

/// Runs a command.
pub(crate) async fn run(options: &CommonOptions, command: RoleCommand) -> Result<bool, Error> {
    let to_error = |status: Status| Error::call::<&str>("role")(status.message());
    let channel = options.cluster.queue_channel().await?;
    let output = options.output;
    match command {
        RoleCommand::Create {
            name,
            issuer,
            audience,
            subject,
            claim,
            max_session,
            grants,
            resume_flows,
        } => {
            if !resume_flows {
                check_no_flow_resumes(&channel, &id_of(&name)).await?;
            }
            // The server takes 0 for its default.
            let max_session_s = max_session.as_secs().max(1).try_into().unwrap_or(u32::MAX);
            let trust = Some(Trust { issuer, audience, claim, subject, max_session_s });
            let created = rpc::call(&channel, &CreateRoleRequest { name, trust, grants }).await;
            let arn = created.map_err(to_error)?.arn;
            output.result(&arn, &Record::default().with("arn", arn.as_str()));
        }
        RoleCommand::List => {
            let keys = key::list(&channel).await.map_err(to_error)?;
            output.list(&keys.iter().filter_map(role_record).collect::<Vec<_>>());
        }
        RoleCommand::Grant { name, grants } => {
            let request = GrantKeyRequest { id: id_of(&name), grants };
            rpc::call(&channel, &request).await.map_err(to_error)?;
            let keys = key::list(&channel).await.map_err(to_error)?;
            let changed = keys.iter().filter(|key| key.id == request.id);
            output.list(&changed.filter_map(role_record).collect::<Vec<_>>());
        }
        RoleCommand::EndSessions { name } => {
            let request = RotateKeyRequest { id: id_of(&name), overlap_ms: 0 };
            rpc::call(&channel, &request).await.map_err(to_error)?;
            output.result(
                &format!("the sessions of role {name} have ended"),
                &Record::default().with("name", name),
            );
        }
        RoleCommand::Delete { name, confirmation } => {
            let warning = inflows::suspension_warning(&channel, &id_of(&name)).await;
            confirmation
                .confirm(&format!("Delete role {name}? Its sessions end at once.{warning}"))?;
            rpc::call(&channel, &RevokeKeyRequest { id: id_of(&name) }).await.map_err(to_error)?;
            output.result(
                &format!("role {name} deleted{warning}"),
                &Record::default().with("name", name),
            );
        }
    }
    Ok(true)
}

/// Flows know a role by its name. A role may have been deleted because a thief had used it.
async fn check_no_flow_resumes(channel: &Authorized, id: &str) -> Result<(), Error> {
    let flows = inflows::made_by(channel, id)
        .await
        .map_err(|it| Error::call::<&str>("role")(it.message()))?;
    if flows.iter().all(|flow| flow.json()["suspended"] == false) {
        return Ok(());
    }
    Err(Error::Other(format!(
        "this would resume what an earlier {id} has set up; check that with `tercet key flows {id}`, \
         and add --resume-flows"
    )))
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
        .with_time("last_used_ms", key.last_used_ms);
    Some(record)
}
