//! Data directories and backups that an earlier build has written. `tests/data/README.md` describes
//! them.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use prost::Message as _;
use sha2::{Digest as _, Sha256};
use tempfile::TempDir;
use tercet_machine::FORMAT_VERSION;
use tercet_proto::admin::v1::BackupRequest;
use tercet_proto::admin::v1::backups_client::BackupsClient;
use tercet_proto::credentials::CallCredentials;
use tercet_proto::outcome::{Outcome, outcome_of};
use tercet_proto::queue::v1::CreateQueueRequest;
use tercet_proto::rpc::{Rpc as _, call_encoded};
use tercet_tests::local::{LocalCluster, binary, output_text, temp_dir};
use tercet_tests::repository::root;
use tokio::process::Command;
use tokio::time::timeout;
use tonic::Request;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Endpoint;

const QUEUE_SERVER: &str = "tercet server --node 1 --member 1=127.0.0.1:1 --grpc 127.0.0.1:0 \
                            --http 127.0.0.1:0 --keyless";
const APP_SERVER: &str = "redpacket-app server --node 1 --member 1=127.0.0.1:1 --grpc 127.0.0.1:0 \
                          --http 127.0.0.1:0 --queue 127.0.0.1:1";

/// A folder with the data directories `queue` and `app`, and the `backup`, of format version 1.
async fn data_of_an_earlier_build() -> TempDir {
    let folder = temp_dir();
    for archive in ["data.tar.xz", "backup.tar.xz"] {
        let archive = root().join("tests/data/format-version-1").join(archive);
        let status = Command::new("tar").arg("-xf").arg(archive).current_dir(&folder).status();
        assert!(status.await.expect("run tar").success());
    }
    folder
}

/// The checksum of each file below `folder`.
fn checksums(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(folder).expect("list the folder") {
        let path = entry.expect("read the folder").path();
        if path.is_dir() {
            files.extend(checksums(&path));
        } else {
            let checksum = Sha256::digest(fs::read(&path).expect("read the file")).to_vec();
            files.insert(path, checksum);
        }
    }
    files
}

/// Runs a command line in `folder`. It must fail because of `data`, and leave that unchanged.
async fn assert_refused(folder: &Path, line: &str, data: &str) {
    let before = checksums(&folder.join(data));
    let mut words = line.split_whitespace();
    let mut command = Command::new(binary(words.next().expect("a program")));
    command.args(words).current_dir(folder).stdin(Stdio::null()).kill_on_drop(true);
    command.env("TERCET_SESSION_KEY", "5e".repeat(32));
    let output = timeout(Duration::from_secs(60), command.output()).await;
    let output = output.unwrap_or_else(|_| panic!("{line}: still runs")).expect("run the program");
    let text = output_text(&output);
    let expected = format!(
        "{data} has format version 1, but this build reads only version {FORMAT_VERSION}: use the \
         build that wrote it"
    );
    assert!(!output.status.success() && text.contains(&expected), "{line}: {text}");
    assert_eq!(checksums(&folder.join(data)), before, "{line}");
}

#[cfg(feature = "slow")]
#[tokio::test]
async fn data_directories_of_an_earlier_build_are_refused_and_stay_unchanged() {
    let folder = data_of_an_earlier_build().await;
    for (command, data) in
        [(QUEUE_SERVER, "queue"), ("tercet dev --port 0", "queue"), (APP_SERVER, "app")]
    {
        assert_refused(folder.path(), &format!("{command} --data {data}"), data).await;
    }
}

#[cfg(feature = "slow")]
#[tokio::test]
async fn a_backup_of_an_earlier_build_is_refused() {
    let folder = data_of_an_earlier_build().await;
    for line in [
        "tercet backup verify backup".to_owned(),
        format!("{QUEUE_SERVER} --data new-queue --restore backup"),
        format!("{APP_SERVER} --data new-app --restore backup"),
    ] {
        assert_refused(folder.path(), &line, "backup").await;
    }
    for data in ["new-queue", "new-app"] {
        assert!(!folder.path().join(data).exists(), "the earlier build would refuse {data}");
    }
}

#[cfg(feature = "slow")]
#[tokio::test]
async fn a_local_cluster_of_an_earlier_build_is_refused_and_stays_unchanged() {
    let folder = data_of_an_earlier_build().await;
    let cluster = folder.path().join("local");
    fs::create_dir(&cluster).expect("create the folder");
    fs::rename(folder.path().join("queue"), cluster.join("1")).expect("move the data");
    let node = r#"{"node": "1", "pid": 0, "grpc": "127.0.0.1:1", "http": "127.0.0.1:2"}"#;
    fs::write(cluster.join("cluster.json"), format!(r#"{{"queue": [{node}]}}"#)).expect("write");
    fs::write(cluster.join("cluster.lock"), "").expect("write");
    for line in [
        "tercet dev up --app --dir local",
        "tercet dev start 1 --dir local",
        "tercet export --dir local",
    ] {
        assert_refused(folder.path(), line, "local").await;
    }
}

/// The command of an earlier build writes this file without the fields that it does not know.
#[test]
fn the_version_of_a_local_cluster_does_not_depend_on_its_cluster_file() {
    let cluster = LocalCluster::start();
    cluster.run_ok(&["dev", "kill", "3"]);
    let mut file = cluster.cluster_file();
    file.as_object_mut().expect("an object").remove("format_version");
    fs::write(cluster.path().join("cluster.json"), file.to_string()).expect("write");
    cluster.run_ok(&["dev", "start", "3"]);
}

#[tokio::test]
async fn no_node_sends_its_files_to_the_backup_command_of_an_earlier_build() {
    let cluster = LocalCluster::start_with_app();
    for kind in ["queue", "app"] {
        let file = cluster.cluster_file();
        let address = file[kind][0]["grpc"].as_str().expect("an address");
        let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("a valid address");
        let mut client = BackupsClient::new(endpoint.connect_lazy());
        let reply = client.backup(BackupRequest::default()).await;
        let status = reply.expect_err("the request names no version");
        assert!(status.message().contains("writes backups of version 1"), "{kind}: {status}");
    }
}

#[tokio::test]
async fn a_request_with_a_field_of_another_build_is_refused() {
    /// Field 15 with the value 4. No request below has such a field.
    const UNKNOWN_FIELD: [u8; 2] = [15 << 3, 4];
    let cluster = LocalCluster::start_with_app();
    let create = CreateQueueRequest { queue: "orders".to_owned(), ..CreateQueueRequest::default() };
    for (kind, path, known_fields) in [
        ("queue", CreateQueueRequest::PATH, create.encode_to_vec()),
        ("app", "/tercet.admin.v1.Admin/Status", Vec::new()),
    ] {
        let file = cluster.cluster_file();
        let address = file[kind][0]["grpc"].as_str().expect("an address");
        let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("a valid address");
        let credentials = CallCredentials::new(None, address, false);
        let channel = InterceptedService::new(endpoint.connect_lazy(), credentials);
        let request = Request::new([known_fields, UNKNOWN_FIELD.to_vec()].concat().into());
        let status = call_encoded(channel, path, request).await.expect_err("an unknown field");
        assert!(matches!(outcome_of(&status), Outcome::Refused { .. }), "{kind}: {status}");
        assert!(status.message().contains("(number 15)"), "{kind}: {status}");
    }
}
