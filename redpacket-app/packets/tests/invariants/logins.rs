//! A login (a user's credentials and sessions) is replaced only by its next revision, and usernames
//! are unique.

use redpacket_packets::{Login, Refusal, Reply, UserId, read};

use crate::shard::{TestShard, login, put_login};

#[test]
fn only_the_next_revision_replaces_a_login() {
    let mut shard = TestShard::with_users(1);
    let first = login("ann", 1);
    let signed_out = Login { sessions: Vec::new(), ..login("ann", 2) };
    for login in [&first, &first, &signed_out, &signed_out] {
        assert_eq!(shard.run(&put_login(1, login.clone())), Reply::Done);
    }
    // These are refused: a late duplicate, a concurrent change with the same revision, a skipped
    // revision, and a change of the username.
    for login in [first, login("ann", 2), login("ann", 4), login("eve", 3)] {
        assert_eq!(shard.expect_refusal(&put_login(1, login)), Refusal::LoginChanged);
    }
    assert_eq!(read::login(&shard.store, UserId(1)), Ok(Some(signed_out)));
    shard.check();
}

#[test]
fn usernames_are_unique_unless_empty() {
    let mut shard = TestShard::with_users(3);
    assert_eq!(shard.run(&put_login(1, login("ann", 1))), Reply::Done);
    assert_eq!(shard.expect_refusal(&put_login(2, login("ann", 1))), Refusal::UsernameTaken);
    for user in [2, 3] {
        assert_eq!(shard.run(&put_login(user, login("", 1))), Reply::Done);
    }
    for (username, user) in [("ann", Some(UserId(1))), ("an", None), ("", None)] {
        assert_eq!(read::user_named(&shard.store, username), Ok(user), "{username}");
    }
}
