//! Servers of the SQS API that are made for tests. Each is one process that keeps its messages in
//! memory, so they are compared with each other, and not with the clusters.
//!
//! Each listens only on 127.0.0.1 and logs no requests. `../run` and `../java/pom.xml` have their
//! versions.

use std::path::Path;
use std::process::Command;

use serde_json::json;
use tercet_load::sqs::{LOCAL_KEY, SqsClient};
use tercet_load::tercet_queue::DEFAULT_LEASE_S;

use crate::connection::REPLY_TIMEOUT;
use crate::error::Error;
use crate::processes::{Processes, wait_for_port};
use crate::servers::{QUEUE, log_path};

/// How a test server is started. In the arguments and the environment, `{port}` stands for its
/// port, `{bin}` for the directory of its program, and `{data}` for an empty directory.
pub(crate) struct TestServer {
    program: &'static str,
    arguments: &'static [&'static str],
    environment: &'static [(&'static str, &'static str)],
}

pub(crate) const TERCET_DEV: TestServer = TestServer {
    program: "tercet",
    arguments: &["dev", "--host=127.0.0.1", "--port={port}", "--grpc-port=0", "--tcp-port=0"],
    environment: &[],
};

pub(crate) const MOTO: TestServer = TestServer {
    // The program `moto_server` has no option that turns its log off.
    program: "python",
    arguments: &[
        "-c",
        "import logging, moto.server; logging.disable(logging.INFO); moto.server.main()",
        "--host=127.0.0.1",
        "--port={port}",
    ],
    environment: &[],
};

pub(crate) const LOCALSTACK: TestServer = TestServer {
    program: "python",
    arguments: &["-m", "localstack.runtime.main"],
    environment: &[
        // Given an address in the notation of IPv4, it listens on all addresses.
        ("GATEWAY_LISTEN", "[::ffff:127.0.0.1]:{port}"),
        // Its first start builds an index there, which its container image has already.
        ("FILESYSTEM_ROOT", "{bin}/../files"),
        // Otherwise it takes any container for its own, and writes to /etc, /usr and /var.
        ("OVERRIDE_IN_DOCKER", "0"),
        ("SERVICES", "sqs"),
        ("LS_LOG", "warning"),
        ("DNS_ADDRESS", "0"),
        ("DISABLE_EVENTS", "1"),
        ("SKIP_SSL_CERT_DOWNLOAD", "1"),
        ("SQS_DISABLE_CLOUDWATCH_METRICS", "1"),
    ],
};

pub(crate) const MINISTACK: TestServer = TestServer {
    program: "ministack",
    arguments: &[],
    environment: &[
        ("BIND_HOST", "127.0.0.1"),
        ("GATEWAY_PORT", "{port}"),
        ("SERVICES", "sqs"),
        ("LOG_LEVEL", "WARNING"),
        ("SFTP_ENABLED", "0"),
        ("IOT_MTLS_ENABLED", "0"),
    ],
};

pub(crate) const FAUXQS: TestServer = TestServer {
    // The program `fauxqs` always listens on all addresses.
    program: "node",
    arguments: &[
        "--eval",
        "require(process.argv[1]).buildApp({logger: false})\
         .listen({host: '127.0.0.1', port: {port}})",
        "{bin}/../lib/node_modules/fauxqs/dist/app.js",
    ],
    environment: &[],
};

pub(crate) const ELASTICMQ: TestServer = TestServer {
    program: "java",
    arguments: &[
        "-Drest-sqs.bind-hostname=127.0.0.1",
        "-Drest-sqs.bind-port={port}",
        "-Dnode-address.port={port}",
        "-Drest-stats.enabled=false",
        "-cp",
        "{bin}/../*",
        "org.elasticmq.server.Main",
    ],
    environment: &[],
};

/// The servers get none of the user's settings, credentials or containers.
const COMMON_ENVIRONMENT: &[(&str, &str)] = &[
    ("PATH", "{bin}:/usr/bin:/bin"),
    ("HOME", "{data}"),
    ("AWS_EC2_METADATA_DISABLED", "true"),
    ("DOCKER_HOST", "unix:///nonexistent"),
];

impl TestServer {
    /// Starts the server. Returns its process id and its address.
    pub(crate) async fn start(
        &self,
        processes: &mut Processes,
        bin: &Path,
        data: &Path,
        port: u16,
    ) -> Result<(Vec<u32>, Vec<String>), Error> {
        let mut command = Command::new(bin.join(self.program));
        command.args(self.arguments.iter().map(|argument| expand(argument, bin, data, port)));
        command.env_clear();
        for (name, value) in COMMON_ENVIRONMENT.iter().chain(self.environment) {
            command.env(name, expand(value, bin, data, port));
        }
        let log = log_path(data, 0);
        let pid = processes.spawn(&mut command, &log)?;
        wait_for_port(port, &log).await?;
        Ok((vec![pid], vec![format!("127.0.0.1:{port}")]))
    }
}

fn expand(text: &str, bin: &Path, data: &Path, port: u16) -> String {
    text.replace("{port}", &port.to_string())
        .replace("{bin}", &bin.to_string_lossy())
        .replace("{data}", &data.to_string_lossy())
}

/// The same client that calls a cluster of Tercet.
pub(crate) fn client(address: &str) -> SqsClient {
    SqsClient::new(vec![address.to_owned()], LOCAL_KEY.0, LOCAL_KEY.1, REPLY_TIMEOUT)
}

/// Creates the queue, and returns its URL.
pub(crate) async fn create_queue(address: &str) -> Result<String, String> {
    let attributes = json!({"VisibilityTimeout": DEFAULT_LEASE_S.to_string()});
    client(address).create_queue(QUEUE, &attributes).await.map_err(|error| error.to_string())
}
