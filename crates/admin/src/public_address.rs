//! Whether clients reach the cluster, from the probes of all nodes.
//!
//! A firewall may keep the nodes from an address that serves its clients well. So a failure is
//! critical only if the address once worked, and now fails from all nodes. It is no part of the
//! health, so it blocks no upgrade.

use std::collections::BTreeMap;

use tercet_proto::admin::v1::{AddressProbe, StatusReply};

/// The addresses that fail from all nodes. Such an address has `has_worked` set if any node has
/// ever reached it.
pub(crate) fn failing<'a>(nodes: impl Iterator<Item = &'a StatusReply>) -> Vec<AddressProbe> {
    let mut by_address: BTreeMap<&str, Vec<&AddressProbe>> = BTreeMap::new();
    for probe in nodes.flat_map(|node| &node.public_addresses) {
        by_address.entry(&probe.address).or_default().push(probe);
    }

    let mut failing = Vec::new();
    for probes in by_address.into_values() {
        let fails_everywhere = probes.iter().all(|probe| !probe.error.is_empty());
        if fails_everywhere
            && let Some(probe) = probes.into_iter().max_by_key(|probe| probe.has_worked)
        {
            failing.push(probe.clone());
        }
    }
    failing
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node((has_worked, error): (bool, &str)) -> StatusReply {
        let probe =
            AddressProbe { address: "https://lb".to_owned(), has_worked, error: error.to_owned() };
        StatusReply { public_addresses: vec![probe], ..StatusReply::default() }
    }

    #[test]
    fn an_address_fails_only_if_it_does_from_all_nodes() {
        for (probes, has_worked) in [
            ([(true, "503"), (true, "")], None),
            ([(true, "503"), (false, "timeout")], Some(true)),
            ([(false, "timeout"), (false, "timeout")], Some(false)),
        ] {
            let found = failing(probes.map(node).iter());
            assert_eq!(found.first().map(|it| it.has_worked), has_worked, "{probes:?}");
        }
    }
}
