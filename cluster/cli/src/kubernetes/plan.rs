//! What the chart asks for. `deploy/helm/tercet/templates/_plan.tpl` writes it. It contains no
//! secret.

use serde::Deserialize;

/// The names are those of secrets in the pod's namespace.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Plan {
    /// The Helm release. Each secret that is created has it as a label.
    pub(super) release: String,
    /// Lists the irreplaceable secrets and the roles that were created.
    pub(super) inventory: String,
    pub(super) keys: Vec<RandomKey>,
    /// Absent if somebody else issues the certificates.
    pub(super) authority: Option<Authority>,
    /// The certificate with which this pod calls the payment nodes.
    pub(super) operator: String,
    /// The key pair with which it calls the queue nodes.
    pub(super) operator_key: String,
    pub(super) nodes: Vec<Node>,
    pub(super) key_pair: Option<KeyPair>,
    pub(super) roles: Vec<Role>,
    /// The issuer of service accounts that the nodes trust.
    pub(super) service_account_issuer: Option<String>,
}

/// A secret with 256 random bits.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct RandomKey {
    pub(super) secret: String,
    /// The entry of the secret.
    pub(super) file: String,
    pub(super) create: Creation,
}

/// When a missing secret is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Creation {
    /// Nothing depends on its content.
    Always,
    /// Stored data or clients depend on it, so a new one would only hide the loss.
    Once,
    /// The operator provides it.
    Never,
}

/// The certificate authority, and what it signs.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Authority {
    pub(super) secret: String,
    pub(super) create: Creation,
    pub(super) certificates: Vec<Certificate>,
    /// The certificates of replaced nodes.
    pub(super) retired: Vec<String>,
}

/// The certificate of a node or of the operator.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Certificate {
    pub(super) secret: String,
    /// Its name within the cluster, and then those of its hosts.
    pub(super) names: Vec<String>,
}

/// A node that must be a member.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Node {
    pub(super) name: String,
    pub(super) address: String,
    /// The nodes that had its place before.
    pub(super) replaces: Vec<String>,
}

/// The key pair with which the payment server uses its queues.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct KeyPair {
    pub(super) secret: String,
    pub(super) grants: Vec<String>,
}

/// The arguments of `tercet role create`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Role {
    pub(super) name: String,
    pub(super) issuer: String,
    pub(super) audience: String,
    pub(super) claim: String,
    pub(super) subject: String,
    pub(super) max_session: String,
    pub(super) grants: Vec<String>,
}
