//! Tests of targets, without a cluster. A list of chunks stands for the copy of a shard.

use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt as _;
use tercet_admin::{FORMAT_VERSION, NodeKind};
use tercet_proto::admin::v1::{BackupPart, Role, ShardStatus, StatusReply};
use tercet_proto::credentials::Credentials;

use crate::create::Writer;
use crate::manifest::manifest_path;
use crate::snapshot::Previous;
use crate::survey::Survey;
use crate::{
    Backup, BackupError, BackupKeys, BackupName, BackupShard, CreateOptions, Header, Location,
    NodeAddress, Target, check_before_restore, check_restored_from,
};

const MINUTE_MS: u64 = 60_000;

struct Fixture {
    folder: tempfile::TempDir,
    target: Target,
    keys: BackupKeys,
}

impl Fixture {
    fn new() -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let target = Target::open(&Location::Directory(folder.path().into())).expect("it exists");
        Self { folder, target, keys: BackupKeys::of(&["key"]) }
    }

    async fn begin(
        &self,
        cluster: &str,
        options: CreateOptions,
    ) -> Result<Writer<'_>, BackupError> {
        let key = self.keys.newest_first().next().expect("there is a key");
        Writer::begin(&self.target, &self.keys, key, cluster.to_owned(), options).await
    }

    /// Takes a backup of one shard at `minute`.
    async fn back_up(&self, chunks: &str, minute: u64) -> Header {
        let writer =
            self.begin("a", CreateOptions::default()).await.expect("it is the same cluster");
        let mut shards = vec![store(&writer, 1, chunks).await];
        writer
            .finish(&mut shards, std::iter::empty(), minute * MINUTE_MS)
            .await
            .expect("it is written")
    }

    async fn open(&self, suffix: &str) -> Result<Backup, BackupError> {
        Backup::open(&format!("{}{suffix}", self.target).parse().expect("a name"), &self.keys).await
    }

    /// The file of a shard.
    async fn read(&self, number: u64, shard: u32) -> Result<String, String> {
        let backup = self.open(&format!("@{number}")).await.map_err(|error| error.to_string())?;
        let pieces =
            backup.files(backup.shard(NodeKind::Queue, shard).expect("it has the shard"))(0);
        let pieces: Vec<(String, Bytes)> =
            pieces.try_collect().await.map_err(|error| error.to_string())?;
        Ok(pieces.iter().map(|(_, bytes)| String::from_utf8_lossy(bytes)).collect())
    }

    async fn chunk_count(&self) -> usize {
        let mut count = 0;
        self.target.list("chunks", |_| count += 1).await.expect("it is listed");
        count
    }
}

/// Each letter is a chunk that has it twice, in two parts. A capital is sent without its data, as a
/// known chunk is.
async fn store(writer: &Writer<'_>, shard: u32, chunks: &str) -> BackupShard {
    let mut parts = Vec::new();
    for letter in chunks.bytes() {
        let id = Bytes::from(vec![letter.to_ascii_lowercase()]);
        let data = if letter.is_ascii_lowercase() { id.clone() } else { Bytes::new() };
        let part = BackupPart { file: "1.sst".to_owned(), data, ..BackupPart::default() };
        parts.push(BackupPart { chunk: id, chunk_bytes: 2, ..part.clone() });
        parts.extend(letter.is_ascii_lowercase().then_some(part));
    }
    parts.push(BackupPart::default());
    let files = writer
        .store(NodeKind::Queue, shard, futures::stream::iter(parts.into_iter().map(Ok)))
        .await;
    BackupShard {
        kind: NodeKind::Queue,
        shard,
        feature_level: 1,
        time_ms: 0,
        is_behind: false,
        node: 1,
        highest_shard: None,
        files: files.expect("it is stored"),
    }
}

#[tokio::test]
async fn a_backup_stores_only_new_chunks_and_is_named_by_its_number() {
    let fixture = Fixture::new();
    assert!(fixture.open("").await.is_err());
    assert_eq!(fixture.back_up("ab", 1).await.new_bytes, 4);
    assert!(fixture.open("").await.is_ok(), "a single backup needs no number");
    let second = fixture.back_up("Bc", 2).await;
    assert_eq!((second.number, second.bytes, second.new_bytes), (2, 4, 2));
    assert_eq!(fixture.read(1, 1).await.as_deref(), Ok("aabb"));
    assert_eq!(fixture.read(2, 1).await.as_deref(), Ok("bbcc"));
    assert_eq!(fixture.open("@latest").await.map(|backup| backup.header), Ok(second));
    let mistyped = fixture.open("@lastest").await.expect_err("no such folder").to_string();
    assert!(mistyped.contains("after the @"), "{mistyped}");
    for suffix in ["", "@3"] {
        let error = fixture.open(suffix).await.expect_err(suffix).to_string();
        assert!(error.contains("the backups 1 to 2"), "{error}");
    }
}

#[tokio::test]
async fn expiry_keeps_every_chunk_of_a_kept_or_a_running_backup() {
    let fixture = Fixture::new();
    let target = &fixture.target;
    for (minute, chunks) in [(1, "abc"), (2, "ABd"), (3, "ADe")] {
        fixture.back_up(chunks, minute).await;
    }
    let newest = fixture.back_up("AEb", 4).await;
    let running = fixture.begin("a", CreateOptions::default()).await.expect("it begins");
    let mut shards = vec![store(&running, 1, "ABf").await];

    assert_eq!(target.expire(&newest, Duration::from_secs(90)).await, Ok(1));
    assert_eq!(target.sweep(&fixture.keys).await, Ok(1), "only c is not needed");
    assert_eq!(fixture.read(2, 1).await.as_deref(), Ok("aabbdd"));
    assert_eq!(target.expire(&newest, Duration::ZERO).await, Ok(2));
    assert_eq!(target.sweep(&BackupKeys::of(&["other"])).await, Ok(0));
    assert_eq!(target.sweep(&fixture.keys).await, Ok(2), "d, and the first b");
    running.finish(&mut shards, std::iter::empty(), 5 * MINUTE_MS).await.expect("it is written");
    assert_eq!(fixture.read(4, 1).await.as_deref(), Ok("aaeebb"));
    assert_eq!(fixture.read(5, 1).await.as_deref(), Ok("aabbff"));
    assert_eq!(fixture.chunk_count().await, 4);
}

#[tokio::test]
async fn the_last_backup_before_a_long_outage_survives_the_next() {
    let fixture = Fixture::new();
    fixture.back_up("a", 1).await;
    fixture.back_up("b", 2).await;
    let newest = fixture.back_up("c", 1000).await;
    assert_eq!(fixture.target.expire(&newest, Duration::from_secs(600)).await, Ok(1));
    assert_eq!(fixture.target.numbers().await, Ok(vec![2, 3]));
}

#[tokio::test]
async fn a_backup_from_the_future_neither_stops_the_expiry_nor_hastens_it() {
    let fixture = Fixture::new();
    for minute in [1, 2, 1_000_000, 4] {
        fixture.back_up("a", minute).await;
    }
    let newest = fixture.back_up("a", 5).await;
    for (keep_minutes, kept) in [(4, vec![1, 2, 3, 4, 5]), (2, vec![2, 3, 4, 5]), (1, vec![4, 5])] {
        let keep = Duration::from_millis(keep_minutes * MINUTE_MS);
        fixture.target.expire(&newest, keep).await.expect("the target works");
        assert_eq!(fixture.target.numbers().await, Ok(kept));
    }
}

/// No backup expires then, because the time of the newest may be far ahead.
#[test]
fn a_cluster_is_held_after_a_jump_of_its_time_and_after_a_restore() {
    for (held, restored, expected) in
        [(false, false, false), (true, false, true), (false, true, true)]
    {
        let shards =
            vec![ShardStatus::default(), ShardStatus { held, restored, ..ShardStatus::default() }];
        let mut survey = Survey::default();
        survey.add(
            NodeAddress { kind: NodeKind::Queue, node: Some(1), grpc: String::new() },
            StatusReply { node: "1".to_owned(), shards, ..StatusReply::default() },
        );
        assert_eq!(survey.awaits_operator(), expected);
    }
}

#[tokio::test]
async fn a_backup_that_was_overtaken_is_not_written() {
    for has_expired in [false, true] {
        let fixture = Fixture::new();
        fixture.back_up("a", 1).await;
        let slow = fixture.begin("a", CreateOptions::default()).await.expect("it begins");
        let mut shards = vec![store(&slow, 1, "Ab").await];
        fixture.back_up("c", 2).await;
        if has_expired {
            let newest = fixture.back_up("d", 3).await;
            assert_eq!(fixture.target.expire(&newest, Duration::ZERO).await, Ok(2));
        }
        let result = slow.finish(&mut shards, std::iter::empty(), 0).await;
        assert!(matches!(result, Err(BackupError::Overtaken(_))), "{result:?}");
    }
}

#[tokio::test]
async fn a_second_cluster_is_refused_unless_it_takes_over() {
    let fixture = Fixture::new();
    fixture.back_up("a", 1).await;
    let refused = fixture.begin("b", CreateOptions::default()).await.err();
    assert!(matches!(refused, Some(BackupError::OtherCluster(_))), "{refused:?}");
    let writer = fixture
        .begin("b", CreateOptions { takes_over: true, ..CreateOptions::default() })
        .await
        .expect("it takes over");
    let mut shards = vec![store(&writer, 1, "a").await];
    writer.finish(&mut shards, std::iter::empty(), 0).await.expect("it is written");
    let refused = fixture.begin("a", CreateOptions::default()).await.err();
    assert!(matches!(refused, Some(BackupError::OtherCluster(_))), "{refused:?}");
}

#[tokio::test]
async fn a_lacking_shard_keeps_its_earlier_copy() {
    let fixture = Fixture::new();
    fixture.back_up("ab", 1).await;
    let writer = fixture
        .begin("a", CreateOptions { is_full: true, ..CreateOptions::default() })
        .await
        .expect("it begins");
    let mut shards = vec![store(&writer, 2, "c").await];
    let lacking = [(NodeKind::Queue, 1), (NodeKind::App, 0)].into_iter();
    let header = writer.finish(&mut shards, lacking, MINUTE_MS).await.expect("it is written");
    assert_eq!(header.lacks, ["queue shard 1", "app shard 0"]);
    assert_eq!(fixture.target.expire(&header, Duration::ZERO).await, Ok(1));
    assert_eq!(fixture.target.sweep(&fixture.keys).await, Ok(0));
    assert_eq!(fixture.read(2, 1).await.as_deref(), Ok("aabb"));
    let backup = fixture.open("").await.expect("it opens");
    assert!(backup.shard(NodeKind::Queue, 1).is_some_and(|shard| shard.is_behind));
    assert_eq!(backup.missing_shards(), ["app shard 0"]);
}

#[tokio::test]
async fn every_changed_byte_is_detected() {
    let fixture = Fixture::new();
    fixture.back_up("ab", 1).await;
    let backup = fixture.open("").await.expect("it opens");
    let chunks: Vec<String> = backup.shards[0].chunks().map(crate::Chunk::path).collect();
    for name in [&manifest_path(1), &chunks[0]] {
        let path = fixture.folder.path().join(name);
        let original = std::fs::read(&path).expect("it is read");
        for at in 0..original.len() {
            let mut changed = original.clone();
            changed[at] ^= 1;
            std::fs::write(&path, changed).expect("it is written");
            assert!(fixture.read(1, 1).await.is_err(), "byte {at} of {name}");
        }
        std::fs::write(&path, original).expect("it is written");
    }
    let [first, second] = [0, 1].map(|index| fixture.folder.path().join(&chunks[index]));
    std::fs::rename(first, second).expect("it is renamed");
    for chunk in backup.shards[0].chunks() {
        let result = backup.read_chunk(chunk).await;
        assert!(matches!(result, Err(BackupError::Damaged { .. })), "{result:?}");
    }
}

#[tokio::test]
async fn a_backup_whose_manifest_cannot_be_reached_is_listed_and_keeps_its_chunks() {
    let fixture = Fixture::new();
    fixture.back_up("a", 1).await;
    fixture.back_up("b", 2).await;
    let manifest = fixture.folder.path().join(manifest_path(1));
    std::fs::remove_file(&manifest).expect("it is removed");
    std::os::unix::fs::symlink("nowhere", &manifest).expect("the link is made");

    assert_eq!(fixture.target.numbers().await.expect("it is listed"), [1, 2]);
    assert_eq!(fixture.target.sweep(&fixture.keys).await.expect("it is swept"), 0);
}

#[tokio::test]
async fn a_backup_needs_its_key_and_a_rotation_keeps_older_ones_readable() {
    let mut fixture = Fixture::new();
    fixture.back_up("a", 1).await;
    fixture.keys = BackupKeys::of(&["new"]);
    assert!(matches!(fixture.open("").await, Err(BackupError::WrongKey(_))));
    fixture.back_up("a", 2).await;
    assert_eq!(fixture.read(2, 1).await.as_deref(), Ok("aa"));
    fixture.keys = BackupKeys::of(&["key", "new"]);
    assert_eq!(fixture.read(1, 1).await.as_deref(), Ok("aa"));
}

#[tokio::test]
async fn an_empty_manifest_is_damaged_and_expires() {
    let fixture = Fixture::new();
    for minute in 1..=3 {
        fixture.back_up("a", minute).await;
    }
    let newest = fixture.back_up("a", 10).await;
    std::fs::write(fixture.folder.path().join(manifest_path(2)), "").expect("it is written");

    let header = fixture.target.header(2).await;
    assert!(matches!(header, Err(BackupError::Damaged { .. })), "{:?}", header.err());
    let expired = fixture.target.expire(&newest, Duration::from_secs(60)).await;
    assert_eq!(expired.expect("the target works"), 2);
}

#[tokio::test]
async fn another_format_is_refused() {
    let fixture = Fixture::new();
    let old = fixture.folder.path().join("manifest.json");
    std::fs::write(old, r#"{"format": "tercet-backup-1"}"#).expect("it is written");
    assert!(matches!(
        fixture.open("").await,
        Err(BackupError::OtherFormatVersion { found: 1, .. })
    ));
    let next = format!(r#"{{"format": {}}}"#, FORMAT_VERSION + 1);
    fixture
        .target
        .put(&manifest_path(1), next.into(), object_store::PutMode::Create)
        .await
        .expect("it is written");
    assert!(matches!(fixture.open("").await, Err(BackupError::OtherFormatVersion { .. })));
}

#[test]
fn the_backup_key_admits_only_the_calls_of_a_backup() {
    let node = BackupKeys::of(&["old"]);
    let rotating = BackupKeys::of(&["old", "new"]).credentials();
    let other = BackupKeys::of(&["new"]).credentials();
    for (path, credentials, is_admitted) in [
        ("/tercet.admin.v1.Backups/Backup", &rotating, true),
        ("/tercet.admin.v1.Admin/Status", &rotating, true),
        ("/tercet.admin.v1.Admin/Queues", &rotating, false),
        ("/tercet.queue.v1.Queue/Receive", &rotating, false),
        ("/tercet.admin.v1.Backups/Backup", &other, false),
        ("/tercet.admin.v1.Backups/Backup", &Credentials::new("backup", ""), false),
    ] {
        assert_eq!(node.admits(path, credentials), is_admitted, "{path}");
        assert!(!BackupKeys::default().admits(path, credentials));
    }
}

#[test]
fn a_target_is_a_bucket_or_a_directory() {
    for (text, expected) in [
        ("s3://bucket/a/b/@7", Some("s3://bucket/a/b")),
        ("s3://bucket@latest", Some("s3://bucket")),
        ("/mnt/a@b", Some("/mnt/a@b")),
        ("gs://bucket/a", None),
        ("s3:/bucket", None),
        ("s3//bucket/a", None),
        ("S3//bucket/a@1", None),
        ("s3:///a", None),
        ("s3://user:secret@bucket/a", None),
        ("s3://bucket/../a", None),
        ("", None),
    ] {
        let location = text.parse().ok().map(|name: BackupName| name.location.to_string());
        assert_eq!(location.as_deref(), expected, "{text}");
    }
}

#[test]
fn a_node_does_not_choose_the_latest_backup_by_itself() {
    assert!(BackupName::parse_fixed("s3://bucket/a@7").is_ok());
    let error =
        BackupName::parse_fixed("s3://bucket/a@latest").expect_err("it can change").to_string();
    assert!(error.contains("tercet backup list s3://bucket/a"), "{error}");
}

#[test]
fn the_directory_of_a_server_is_an_absolute_path() {
    assert!(Location::parse_shared("/mnt/backups").is_ok());
    assert!(Location::parse_shared("backups").is_err());
}

#[tokio::test]
async fn a_node_with_data_accepts_only_the_backup_from_which_it_was_restored() {
    let fixture = Fixture::new();
    fixture.back_up("a", 1).await;
    let restoration = format!("{} 5", fixture.open("").await.expect("it opens").id());
    for (name, is_same) in
        [("s3://away/a", true), ("s3://away/a@1", true), ("s3://away/a@2", false)]
    {
        let name = name.parse().expect("a name");
        assert_eq!(check_restored_from(&name, Some(&restoration)).is_ok(), is_same);
        assert!(check_restored_from(&name, None).is_err());
    }
}

#[tokio::test]
async fn an_unreadable_data_directory_is_not_taken_for_a_new_one() {
    let fixture = Fixture::new();
    fixture.back_up("a", 1).await;
    let name: BackupName = fixture.target.to_string().parse().expect("a name");
    let data = tempfile::tempdir().expect("a temporary folder");
    let new = check_before_restore(&name, &fixture.keys, data.path(), NodeKind::Queue, 1).await;
    assert_eq!(new, Ok(()));

    let identity = data.path().join(tercet_admin::IDENTITY_FILE);
    std::os::unix::fs::symlink(&identity, &identity).expect("the link is made");
    let looped = check_before_restore(&name, &fixture.keys, data.path(), NodeKind::Queue, 1).await;
    let error = looped.expect_err("the link points to itself").to_string();
    assert!(error.contains(tercet_admin::IDENTITY_FILE), "{error}");
}

/// Each node has the replica of one shard. The directory lists the shards up to 2.
fn survey_of(replicas: &[(u64, u32, Role)]) -> Survey {
    let mut survey = Survey::default();
    for &(node, shard, role) in replicas {
        let shards = vec![ShardStatus { shard, role: role.into(), ..ShardStatus::default() }];
        survey.add(
            NodeAddress { kind: NodeKind::Queue, node: Some(node), grpc: String::new() },
            StatusReply {
                node: node.to_string(),
                shards,
                remote_shards: vec![0, 1, 2],
                shard_count: 2,
                ..StatusReply::default()
            },
        );
    }
    survey
}

#[test]
fn the_leader_of_the_lowest_working_shard_takes_the_backups() {
    let others = [(7, 1, Role::Follower), (8, 2, Role::Leader), (9, 3, Role::Leader)];
    for (role, expected) in [(Role::Leader, 6), (Role::Follower, 8)] {
        let survey = survey_of(&[&[(6, 0, role)], &others[..]].concat());
        assert_eq!(survey.first_leader(), Some(expected));
    }
}

#[tokio::test]
async fn a_shard_that_a_working_directory_has_forgotten_is_left_out() {
    let fixture = Fixture::new();
    let writer = fixture.begin("a", CreateOptions::default()).await.expect("it begins");
    let shards = [store(&writer, 3, "a").await];
    let previous = Previous {
        shards: &shards,
        lacks: &[],
        key: "",
        reusable_from: 0,
        keeps_other_server: true,
    };
    for (role, is_kept) in [(Role::Leader, false), (Role::Follower, true)] {
        // The forgotten shard may have replicas, or none.
        for other_shard in [3, 1] {
            let survey = survey_of(&[(1, 0, role), (2, other_shard, Role::Leader)]);
            let next = previous.next_shards(&[NodeKind::Queue].into(), &survey);
            assert_eq!(next.contains(&(NodeKind::Queue, 3)), is_kept);
        }
    }
}

#[tokio::test]
async fn only_the_first_backup_in_an_outage_waits_for_the_shard() {
    let fixture = Fixture::new();
    let key = (NodeKind::Queue, 1);
    let outage = survey_of(&[(1, 1, Role::Follower)]);

    let first = fixture.begin("a", CreateOptions::default()).await.expect("it begins");
    assert!(first.previous().is_new_outage(&outage, key));
    assert!(!first.previous().is_new_outage(&survey_of(&[(1, 1, Role::Leader)]), key));
    assert!(!first.previous().is_new_outage(&outage, (NodeKind::App, 1)), "no such node responds");
    let mut shards = vec![store(&first, 0, "a").await];
    first.finish(&mut shards, [key].into_iter(), 0).await.expect("it is finished");

    let second = fixture.begin("a", CreateOptions::default()).await.expect("it begins");
    assert!(!second.previous().is_new_outage(&outage, key));
}

#[tokio::test]
async fn a_copy_of_the_directory_from_before_a_shard_was_added_counts_as_missing() {
    const OUTDATED: &[&str] = &["queue shard 0 from after shard 2 was added"];
    let fixture = Fixture::new();
    for (copied, missing) in [
        (vec![0, 1], &[][..]),
        (vec![1], &[]),
        (vec![1, 2], OUTDATED),
        (vec![1, 2], OUTDATED),
        (vec![0, 1, 2], &[]),
    ] {
        let writer = fixture.begin("a", CreateOptions::default()).await.expect("it begins");
        let mut shards = Vec::new();
        for shard in &copied {
            shards.push(store(&writer, *shard, "a").await);
        }
        let lacking = (!copied.contains(&0)).then_some((NodeKind::Queue, 0));
        writer.finish(&mut shards, lacking.into_iter(), 0).await.expect("it is written");
        assert_eq!(fixture.open("@latest").await.expect("it opens").missing_shards(), missing);
    }
}

/// The chunks of shard 1 that the next backup would not ask for.
async fn reusable_chunks(fixture: &Fixture) -> usize {
    let writer = fixture.begin("a", CreateOptions::default()).await.expect("it begins");
    writer.previous().reusable_chunks((NodeKind::Queue, 1)).count()
}

#[tokio::test]
async fn a_full_backup_that_is_overtaken_or_a_missing_chunk_makes_the_next_backup_full() {
    let fixture = Fixture::new();
    fixture.back_up("ab", 1).await;
    let scheduled = fixture.begin("a", CreateOptions::default()).await.expect("it begins");
    let mut full = fixture.begin("a", CreateOptions::default()).await.expect("it begins");
    full.distrust_earlier_chunks().await.expect("the target works");
    let mut shards = vec![store(&scheduled, 1, "AB").await];
    scheduled.finish(&mut shards, std::iter::empty(), 0).await.expect("it is written");
    assert_eq!(reusable_chunks(&fixture).await, 0);

    fixture.back_up("ab", 3).await;
    assert_eq!(fixture.target.check_chunks(3, &fixture.keys).await, Ok(0));
    assert_eq!(reusable_chunks(&fixture).await, 2);
    std::fs::remove_dir_all(fixture.folder.path().join("chunks/000000000003"))
        .expect("it is removed");
    assert_eq!(fixture.target.check_chunks(3, &fixture.keys).await, Ok(2));
    assert_eq!(reusable_chunks(&fixture).await, 0);
}

#[tokio::test]
async fn a_damaged_mark_of_the_reusable_chunks_makes_one_backup_full() {
    let fixture = Fixture::new();
    fixture.back_up("ab", 1).await;
    std::fs::write(fixture.folder.path().join("reusable-from"), "?").expect("it is written");
    assert_eq!(reusable_chunks(&fixture).await, 0);

    fixture.back_up("ab", 2).await;
    assert_eq!(reusable_chunks(&fixture).await, 2);
}
