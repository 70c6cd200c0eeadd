//! Whatever ends at a set time is a problem beforehand. `problems.rs` has the certificates.

use tercet_tests::local::output_text;
use tercet_tests::single_node::SingleNode;
use tercet_wait::wait_until;

use crate::least_privilege::{Team, start_with};
use crate::teams::operate_line;

fn problems(node: &SingleNode) -> String {
    output_text(&node.run(&["cluster", "status"], Some(&node.operator_key())))
}

#[test]
fn a_key_pair_a_former_secret_and_an_override_warn_before_their_end() {
    let node = start_with(&["queue create jobs", "key create --name unused --expires 5d"]);
    let billing = Team::new(&node, &["jobs=read"]);
    operate_line(&node, &format!("key update {} --name billing --expires 20d", billing.key.id()));
    operate_line(&node, "key rotate billing --overlap 1h");
    operate_line(&node, "queue override jobs --max-rate 1/s --for 24s");

    billing.run("queue list");
    for reason in
        [": key pair billing", "former secret of key pair billing", "an override ends soon"]
    {
        wait_until(reason, || problems(&node).contains(reason));
    }
    assert!(!problems(&node).contains("unused"));

    operate_line(&node, "key update billing --expires never");
    operate_line(&node, "key rotate billing --leaked");
    billing.is_refused("queue list", "key pair");
    wait_until("the problems end", || !problems(&node).contains("billing"));
}
