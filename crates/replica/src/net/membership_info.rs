//! The membership and the leader of a shard, as a member reports them to any node.
//!
//! ```text
//!  membership with its log id | term u64 | leader u64, 0 = unknown | is failing u8
//! ```
//! The reported membership must be a committed one, because a node that is not in it deletes its
//! replica.

use tercet_machine::{DecodeError, Layout, Reader, Writer};

use crate::codec;
use crate::raft_types::StoredMembership;

/// A member's report about its shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MembershipInfo {
    pub membership: StoredMembership,
    /// The leader's term.
    pub term: u64,
    pub leader: Option<u64>,
    /// The member knows this leader, but still cannot serve calls.
    pub is_failing: bool,
}

impl MembershipInfo {
    /// Whether a node is a member.
    pub(crate) fn has_member(&self, node: u64) -> bool {
        self.membership.membership().get_node(&node).is_some()
    }

    /// The leader's id and address, if they are known.
    pub(crate) fn leader_address(&self) -> Option<(u64, &str)> {
        let node = self.leader?;
        Some((node, self.membership.membership().get_node(&node)?.addr.as_str()))
    }

    /// Keeps the newer membership and the newer leader of two reports.
    pub(crate) fn merge(&mut self, other: Self) {
        if other.membership.log_id() > self.membership.log_id() {
            self.membership = other.membership;
        }

        if other.leader.is_some() && other.term >= self.term {
            // A leader counts as failing only if all reports about it say so.
            let is_known = self.term == other.term && self.leader == other.leader;
            self.is_failing = other.is_failing && (self.is_failing || !is_known);
            self.term = other.term;
            self.leader = other.leader;
        }
    }
}

impl Layout for MembershipInfo {
    fn encode(&self, out: &mut Writer) {
        codec::write_stored_membership(out, &self.membership);
        out.u64(self.term);
        out.u64(self.leader.unwrap_or(0));
        out.bool(self.is_failing);
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        let membership = codec::read_stored_membership(input)?;
        let term = input.u64()?;
        let leader = match input.u64()? {
            0 => None,
            leader => Some(leader),
        };
        Ok(Self { membership, term, leader, is_failing: input.bool()? })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use openraft::Membership;
    use openraft::impls::BasicNode;
    use openraft::impls::leader_id_adv::LeaderId;

    use super::*;
    use crate::raft_types::LogId;

    fn info(index: u64, members: &[u64], term: u64, leader: Option<u64>) -> MembershipInfo {
        let node = |node: &u64| (*node, BasicNode { addr: format!("n{node}:1") });
        let nodes: BTreeMap<_, _> = members.iter().map(node).collect();
        let voters: BTreeSet<_> = members.iter().copied().collect();
        let membership = Membership::new(vec![voters], nodes).expect("a valid membership");
        let log_id = LogId::new(LeaderId { term: 1, node_id: 1 }, index);
        MembershipInfo {
            membership: StoredMembership::new(Some(log_id), membership),
            term,
            leader,
            is_failing: false,
        }
    }

    #[test]
    fn membership_info_has_golden_bytes() {
        let report = info(9, &[2], 3, Some(2));
        let hex: String = report.to_bytes().iter().map(|byte| format!("{byte:02x}")).collect();
        let golden = concat!(
            "01000000000000000100000000000000010000000000000009",
            "00000001000000010000000000000002000000010000000000000002000000046e323a31",
            "0000000000000003000000000000000200"
        );
        assert_eq!(hex, golden);
        assert_eq!(MembershipInfo::from_bytes(&report.to_bytes()), Ok(report));
    }

    #[test]
    fn merge_keeps_the_newer_membership_and_leader() {
        let mut report = MembershipInfo::default();
        assert!(!report.has_member(1));
        report.merge(info(9, &[1, 2, 3], 4, Some(1)));
        report.merge(info(5, &[4], 5, Some(2)));
        assert!(report.has_member(1) && !report.has_member(4), "an older membership is ignored");
        assert_eq!(report.leader, Some(2));
        report.merge(info(12, &[2, 3, 4], 6, None));
        assert!(!report.has_member(1) && report.has_member(4));
        assert_eq!(report.leader, Some(2), "a report without a leader changes nothing");
    }
}
