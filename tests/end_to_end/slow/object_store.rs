//! SeaweedFS on loopback, which stands for S3.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::json;
use tempfile::TempDir;
use tercet_tests::local::temp_dir;
use tercet_wait::{Wait, lazy};

const START_TIMEOUT: Duration = Duration::from_secs(60);
const KEY_ID: &str = "AKIDdrill";
const SECRET: &str = "drill";
/// The flags of all its ports. That of S3 is the first, and that of its files the second.
const PORT_FLAGS: [&str; 8] = [
    "s3.port",
    "filer.port",
    "master.port",
    "volume.port",
    "s3.port.grpc",
    "filer.port.grpc",
    "master.port.grpc",
    "volume.port.grpc",
];

/// A running server that checks signatures.
pub(super) struct ObjectStore {
    /// A shell that kills the server when its standard input is closed, so also if the test is
    /// killed.
    watchdog: Child,
    endpoint: String,
    _folder: TempDir,
}

impl ObjectStore {
    /// Starts it with one bucket. Reports a skip if this machine cannot install it.
    pub(super) fn start(bucket: &str) -> Option<Self> {
        let program = super::install_or_skip("tests/backup/install")?;
        let folder = temp_dir();
        let credentials = json!([{"accessKey": KEY_ID, "secretKey": SECRET}]);
        let identity = json!({"name": "drill", "credentials": credentials, "actions": ["Admin", "Read", "Write", "List"]});
        let identities = json!({"identities": [identity]}).to_string();
        std::fs::write(folder.path().join("s3.json"), identities).expect("write the identities");
        let ports = tercet_net::reserve_ports(PORT_FLAGS.len()).expect("loopback has free ports");
        let mut shell = Command::new("sh");
        // The place of these sockets has no flag.
        let sockets: Vec<String> =
            ports[4..].iter().map(|port| format!("/tmp/seaweedfs-*-grpc-{port}.sock")).collect();
        let script = format!(
            r#""$0" "$@" >log 2>&1 & read -r _; kill -9 $!; wait; rm -f {}"#,
            sockets.join(" ")
        );
        shell.args(["-c", &script, &program]);
        shell.args([
            "-logtostderr",
            "server",
            "-dir=.",
            "-ip=127.0.0.1",
            "-ip.bind=127.0.0.1",
            "-master.peers=none",
        ]);
        shell.args(["-master.volumeSizeLimitMB=100", "-volume.max=20", "-volume.minFreeSpace=0"]);
        shell.args(["-s3", "-s3.config=s3.json", "-s3.port.iceberg=0"]);
        shell.args(["-s3.localSocket=s3.sock", "-filer.localSocket=filer.sock"]);
        shell.args(PORT_FLAGS.iter().zip(&ports).map(|(flag, port)| format!("-{flag}={port}")));
        shell
            .current_dir(folder.path())
            .env("AWS_EC2_METADATA_DISABLED", "true")
            .stdin(Stdio::piped());
        // A timeout kills the process group of the test.
        shell.process_group(0);
        let log = folder.path().join("log");
        let watchdog = shell.spawn().expect("start SeaweedFS");
        let store =
            Self { watchdog, endpoint: format!("http://127.0.0.1:{}", ports[0]), _folder: folder };
        // A folder below /buckets is a bucket.
        let wait = Wait::up_to(START_TIMEOUT).every(Duration::from_millis(200));
        while !(put_file(ports[1], &format!("/buckets/{bucket}/ready"))
            && TcpStream::connect(("127.0.0.1", ports[0])).is_ok())
        {
            wait.sleep_blocking(lazy(|| std::fs::read_to_string(&log).unwrap_or_default()));
        }
        Some(store)
    }

    /// The variables with which a program reaches it.
    pub(super) fn environment(&self) -> Vec<(&str, &str)> {
        vec![
            ("AWS_ENDPOINT_URL", &self.endpoint),
            ("AWS_ALLOW_HTTP", "true"),
            ("AWS_ACCESS_KEY_ID", KEY_ID),
            ("AWS_SECRET_ACCESS_KEY", SECRET),
            ("AWS_EC2_METADATA_DISABLED", "true"),
        ]
    }
}

/// Whether the file was created.
fn put_file(port: u16, path: &str) -> bool {
    let mut response = String::new();
    let exchanged = TcpStream::connect(("127.0.0.1", port)).and_then(|mut stream| {
        stream.set_read_timeout(Some(START_TIMEOUT))?;
        write!(stream, "PUT {path} HTTP/1.0\r\nContent-Length: 1\r\n\r\n.")?;
        stream.read_to_string(&mut response)
    });
    exchanged.is_ok() && response.starts_with("HTTP/1.0 201")
}

impl Drop for ObjectStore {
    fn drop(&mut self) {
        // `wait` closes the standard input first.
        let _ = self.watchdog.wait();
    }
}
