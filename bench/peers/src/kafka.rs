//! Three nodes of Kafka, each a broker and a controller. `../java/kafka` has their client.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::driver::{Driver, java};
use crate::error::Error;
use crate::processes::{Processes, wait_for_port};
use crate::servers::{SERVERS, log_path};

const CLUSTER_ID: &str = "dGVyY2V0LWJlbmNobWFyaw";

const COMMON_SETTINGS: &str = "\
process.roles=broker,controller
controller.listener.names=CONTROLLER
min.insync.replicas=2
group.share.max.partition.max.record.locks=10000
group.share.partition.max.record.locks=10000
# There is one group, so the other 49 partitions would only be polled.
offsets.topic.num.partitions=1
share.coordinator.state.topic.num.partitions=1
";

/// It holds for all topics, also for the one that stores the acknowledgements.
const SYNC_SETTING: &str = "log.flush.interval.messages=1";

pub(crate) struct KafkaServers<'a> {
    pub(crate) jars: &'a Path,
    pub(crate) folder: &'a Path,
    /// The first of six consecutive ports: three for the brokers, then three for the controllers.
    pub(crate) port: u16,
    pub(crate) driver: Driver,
    /// Whether the servers fsync before each reply.
    pub(crate) is_synced: bool,
}

impl KafkaServers<'_> {
    /// Starts new servers and their driver. Returns the servers' process ids and addresses.
    pub(crate) async fn start(
        &self,
        processes: &mut Processes,
    ) -> Result<(Vec<u32>, Vec<String>), Error> {
        let mut pids = Vec::new();
        let mut addresses = Vec::new();
        for (server, port) in (0..SERVERS).zip(self.port..) {
            let file = self.folder.join(format!("{}.properties", server + 1));
            fs::write(&file, self.settings(server, port)).map_err(Error::on(&file))?;
            self.format_storage(&file).await?;

            pids.push(
                processes.spawn(
                    self.program("kafka.Kafka").arg(&file),
                    &log_path(self.folder, server),
                )?,
            );
            addresses.push(format!("127.0.0.1:{port}"));
        }
        for (server, port) in (0..SERVERS).zip(self.port..) {
            wait_for_port(port, &log_path(self.folder, server)).await?;
        }

        let mut driver = self.program("KafkaDriver");
        driver.args([self.driver.port.to_string(), addresses.join(",")]);
        processes.spawn(&mut driver, &self.folder.join("driver.log"))?;
        Ok((pids, addresses))
    }

    fn program(&self, class: &str) -> Command {
        let mut command = java(self.jars);
        command.args(["-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", class]);
        command
    }

    async fn format_storage(&self, settings: &Path) -> Result<(), Error> {
        let mut tool = tokio::process::Command::from(self.program("kafka.tools.StorageTool"));
        tool.args(["format", "--cluster-id", CLUSTER_ID, "--config"])
            .arg(settings)
            .kill_on_drop(true);

        let output = tool.output().await.map_err(Error::call("java"))?;
        if !output.status.success() {
            return Err(Error::call("format Kafka's storage")(String::from_utf8_lossy(
                &output.stderr,
            )));
        }
        Ok(())
    }

    fn settings(&self, server: usize, port: u16) -> String {
        let voters =
            (0..SERVERS).zip(self.port + 3..).map(|(id, port)| format!("{id}@127.0.0.1:{port}"));
        format!(
            "{COMMON_SETTINGS}\
             node.id={server}\n\
             listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller_port}\n\
             controller.quorum.voters={voters}\n\
             log.dirs={data}\n\
             {sync}\n",
            controller_port = port + 3,
            voters = voters.collect::<Vec<_>>().join(","),
            data = self.folder.join((server + 1).to_string()).display(),
            sync = if self.is_synced { SYNC_SETTING } else { "" },
        )
    }
}
