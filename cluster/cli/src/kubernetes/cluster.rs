//! The part of the plan that needs a running cluster: its members, the payment server's key pair,
//! and roles.

use std::collections::BTreeSet;
use std::str::FromStr;

use tercet_admin::placement::{DIRECTORY, Placement};
use tercet_proto::admin::v1::{Key, KeyGrant, Trust};
use tercet_proto::credentials::ROLE_PREFIX;

use super::api::{Api, Files};
use super::plan::{KeyPair, Node, Plan, Role};
use super::tercet;
use crate::cluster_dir::{NodeEntry, NodeKind};
use crate::error::Error;
use crate::output::note;
use crate::target::CommonOptions;
use crate::{admin, key, units};

/// The entry of a secret that contains a key pair.
const KEY_PAIR_FILE: &str = "key";
/// Begins the inventory's entry for a role.
const ROLE_ITEM: &str = "role.";
/// The admin pod never pauses a flow. That decision is left to a person.
const KEEP_FLOWS: &str = "--flows=keep";

/// Succeeds when the cluster is as the plan says, and healthy.
pub(super) async fn reconcile(
    options: &CommonOptions,
    api: &Api,
    plan: &Plan,
) -> Result<(), Error> {
    join_nodes(options, plan, NodeKind::Queue).await?;

    let channel = options.cluster.queue_channel().await?;
    let keys = key::list(&channel).await.map_err(Error::status("key"))?;
    // The payment nodes cannot start before they have this.
    if let Some(key_pair) = &plan.key_pair {
        create_key_pair(api, plan, key_pair, &keys).await?;
    }
    join_nodes(options, plan, NodeKind::App).await?;

    apply_roles(api, plan, &keys).await?;
    tercet(&["cluster", "status", "--wait=0s"]).await.map(drop)
}

/// Adds the nodes that are new. It removes no node but those that the plan replaces.
async fn join_nodes(options: &CommonOptions, plan: &Plan, kind: NodeKind) -> Result<(), Error> {
    for node in plan.nodes.iter().filter(|node| NodeEntry::kind_of(&node.name) == kind) {
        let cluster = options.cluster.nodes().await?;
        let views = admin::fetch_statuses(cluster.of(kind)).await;
        let directory = Placement::of_directory(views.iter().flat_map(|view| &view.reply));
        let shard_voters = admin::placement(&views).voters();
        let members = match directory.shards.get(&DIRECTORY) {
            Some(members) if !shard_voters.is_empty() => {
                members.voters.union(&members.learners).cloned().collect()
            }
            _ => return Err(Error::Other(format!("the {kind} nodes have no leader yet"))),
        };

        let Some(command) = join_command(node, &members, &shard_voters) else { continue };
        if !views.iter().any(|view| view.node == node.name && view.reply.is_ok()) {
            return Err(Error::Other(format!("node {} has not started yet", node.name)));
        }

        note(&format!("running tercet {}", command.join(" ")));
        note(tercet(&command).await?.trim());
    }
    Ok(())
}

/// The command that gives a node its place, unless it has that. `shard_voters` are the members that
/// are no standbys.
fn join_command<'a>(
    node: &'a Node,
    members: &BTreeSet<String>,
    shard_voters: &BTreeSet<String>,
) -> Option<Vec<&'a str>> {
    let mut command = match node.replaces.iter().find(|old| members.contains(*old)) {
        Some(old) => vec!["node", "replace", old.as_str(), "--yes"],
        None if shard_voters.contains(&node.name) => return None,
        None => vec!["node", "add"],
    };

    command.extend(["--address", node.address.as_str()]);
    if NodeEntry::kind_of(&node.name) == NodeKind::App {
        command.push("--app");
    }
    Some(command)
}

/// Creates the key pair, unless its secret has one that the cluster knows. That one gets the wanted
/// grants.
async fn create_key_pair(
    api: &Api,
    plan: &Plan,
    wanted: &KeyPair,
    keys: &[Key],
) -> Result<(), Error> {
    let name = wanted.secret.as_str();
    let stored = api.get(name).await?.unwrap_or_default();
    let id = stored.get(KEY_PAIR_FILE).and_then(|pair| pair.split_whitespace().next());
    if let Some(key) = keys.iter().find(|key| Some(key.id.as_str()) == id) {
        let changes = grant_changes(&key.grants, &wanted.grants).map_err(Error::call(name))?;
        if !changes.is_empty() {
            tercet(&with_grants(&["key", "grant", key.id.as_str(), KEEP_FLOWS], &changes)).await?;
        }
        return Ok(());
    }

    let pair = tercet(&with_grants(&["key", "create", "--name", name], &wanted.grants)).await?;
    let files = Files::from([(KEY_PAIR_FILE.to_owned(), pair.clone())]);
    if let Err(error) = api.set(name, &plan.release, &files).await {
        // Otherwise each attempt would leave a key pair behind.
        let id = pair.split_whitespace().next().unwrap_or_default();
        tercet(&["key", "revoke", id, "--yes"]).await?;
        return Err(error);
    }
    note(&format!("key pair {name} created; payment nodes that run already need a restart"));
    Ok(())
}

/// Makes the roles as the plan says, and deletes those of earlier plans. Other roles stay.
async fn apply_roles(api: &Api, plan: &Plan, keys: &[Key]) -> Result<(), Error> {
    let inventory = api.get(&plan.inventory).await?.unwrap_or_default();
    for name in inventory.keys().filter_map(|item| item.strip_prefix(ROLE_ITEM)) {
        if plan.roles.iter().all(|role| role.name != name) {
            if find_role(keys, name).is_some() {
                note(tercet(&["role", "delete", name, "--yes", KEEP_FLOWS]).await?.trim());
                show_kept_flows(name).await;
            }
            api.unset(&plan.inventory, &format!("{ROLE_ITEM}{name}")).await?;
        }
    }

    if let Some(trusted) = &plan.service_account_issuer {
        let issuer = api.issuer()?;
        if issuer != *trusted {
            return Err(Error::Other(format!(
                "this cluster's tokens are not from {trusted}; set oidc.serviceAccounts.issuer={issuer}"
            )));
        }
    }

    for role in &plan.roles {
        let item = format!("{ROLE_ITEM}{}", role.name);
        if !inventory.contains_key(&item) {
            let files = Files::from([(item, "planned".to_owned())]);
            api.set(&plan.inventory, &plan.release, &files).await?;
        }
        apply_role(role, find_role(keys, &role.name)).await?;
    }
    Ok(())
}

fn find_role<'a>(keys: &'a [Key], name: &str) -> Option<&'a Key> {
    keys.iter().find(|key| key.id.strip_prefix(ROLE_PREFIX) == Some(name))
}

async fn show_kept_flows(role: &str) {
    let flows = tercet(&["flow", "list", "--creator", &format!("{ROLE_PREFIX}{role}")]).await;
    let flows = flows.unwrap_or_else(|error| error.to_string());
    note(&format!("the flows of role {role} go on, until you pause them:\n{flows}"));
}

async fn apply_role(role: &Role, stored: Option<&Key>) -> Result<(), Error> {
    let name = role.name.as_str();
    let max_session = units::duration(&role.max_session).map_err(Error::call(name))?;
    let trust = Trust {
        issuer: role.issuer.clone(),
        audience: role.audience.clone(),
        claim: role.claim.clone(),
        subject: role.subject.clone(),
        max_session_s: max_session.as_secs().try_into().unwrap_or(u32::MAX),
    };
    let trust_flags = [
        ["--issuer", &role.issuer],
        ["--audience", &role.audience],
        ["--claim", &role.claim],
        ["--subject", &role.subject],
        ["--max-session", &role.max_session],
    ]
    .concat();

    let Some(stored) = stored else {
        tercet(&[with_grants(&["role", "create", name], &role.grants), trust_flags].concat())
            .await?;
        note(&format!("role {name} created"));
        return Ok(());
    };

    if stored.trust.as_ref() != Some(&trust) {
        tercet(&[vec!["role", "update", name, KEEP_FLOWS], trust_flags].concat()).await?;
        note(&format!("the trust of role {name} changed"));
        show_kept_flows(name).await;
    }

    let changes = grant_changes(&stored.grants, &role.grants).map_err(Error::call(name))?;
    if !changes.is_empty() {
        tercet(&with_grants(&["role", "grant", name, KEEP_FLOWS], &changes)).await?;
        note(&format!("the grants of role {name} changed"));
        show_kept_flows(name).await;
    }
    Ok(())
}

/// The values of `--grant` that turn the stored grants into the wanted ones. Fails if one of those
/// is invalid.
fn grant_changes(
    stored: &[KeyGrant],
    wanted: &[String],
) -> Result<Vec<String>, <KeyGrant as FromStr>::Err> {
    let wanted: Vec<KeyGrant> = wanted.iter().map(|it| it.parse()).collect::<Result<_, _>>()?;

    let removed = stored.iter().filter(|old| wanted.iter().all(|new| new.pattern != old.pattern));
    let changed = wanted.iter().filter(|new| !stored.contains(new));
    let removals = removed.map(|old| format!("{}=", old.pattern));
    Ok(removals.chain(changed.map(KeyGrant::to_string)).collect())
}

fn with_grants<'a>(command: &[&'a str], grants: &'a [String]) -> Vec<&'a str> {
    let flags = grants.iter().flat_map(|grant| ["--grant", grant.as_str()]);
    command.iter().copied().chain(flags).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words<T: FromIterator<String>>(text: &str) -> T {
        text.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn an_interrupted_replacement_or_addition_goes_on() {
        let node = Node { name: "5".to_owned(), address: "h:1".to_owned(), replaces: words("2 4") };
        for (members, holders, expected) in [
            ("1 2 3", "1 2 3", Some("node replace 2 --yes")),
            ("1 3 4", "1 3 4", Some("node replace 4 --yes")),
            ("1 3 4 5", "1 3 5", Some("node replace 4 --yes")),
            ("1 3 6", "1 3 6", Some("node add")),
            ("1 3 5 6", "1 3 6", Some("node add")),
            ("1 3 5", "1 3 5", None),
        ] {
            let command = join_command(&node, &words(members), &words(holders));
            let expected = expected.map(|start| format!("{start} --address h:1"));
            assert_eq!(command.map(|command| command.join(" ")), expected, "{members}");
        }
    }

    #[test]
    fn grants_that_left_the_values_are_removed() {
        let stored = ["a=send", "b=send", "c=send"].map(|it| it.parse().expect("a grant"));
        let changes = grant_changes(&stored, &words::<Vec<_>>("a=send b=receive d=send"));
        assert_eq!(changes, Ok(words("c= b=receive d=send")));
    }
}
