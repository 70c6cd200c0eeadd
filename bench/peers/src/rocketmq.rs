//! Three brokers of RocketMQ in one replica group, and a name server that is also their controller.
//! `../java/rocketmq` has their client.
//!
//! A broker's port for replication listens on all addresses, so `../run` makes a network namespace.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::driver::{Driver, java};
use crate::error::Error;
use crate::processes::{Processes, wait_for_port};
use crate::servers::{SERVERS, log_path};

const NAME_SERVER: &str = "org.apache.rocketmq.namesrv.NamesrvStartup";
const BROKER: &str = "org.apache.rocketmq.broker.BrokerStartup";
/// A broker also listens two ports below its own, and one above.
const PORTS_PER_BROKER: usize = 4;

const BROKER_SETTINGS: &str = "\
brokerName=broker
brokerIP1=127.0.0.1
brokerIP2=127.0.0.1
enableControllerMode=true
flushDiskType=SYNC_FLUSH
totalReplicas=3
inSyncReplicas=2
minInSyncReplicas=2
# By default it refuses a send that has waited for 200 ms.
brokerFastFailureEnable=false
";

pub(crate) struct RocketMqServers<'a> {
    pub(crate) jars: &'a Path,
    pub(crate) folder: &'a Path,
    /// The first of 14 consecutive ports: the name server, the controller, and four for each
    /// broker.
    pub(crate) port: u16,
    pub(crate) driver: Driver,
}

impl RocketMqServers<'_> {
    /// Starts the servers and their driver. Returns the servers' process ids, that of the name
    /// server last, and the brokers' addresses.
    pub(crate) async fn start(
        &self,
        processes: &mut Processes,
    ) -> Result<(Vec<u32>, Vec<String>), Error> {
        let name_server = format!("127.0.0.1:{}", self.port);
        let controller = format!("127.0.0.1:{}", self.port + 1);
        let settings = format!(
            "listenPort={}\n\
             enableControllerInNamesrv=true\n\
             controllerDLegerGroup=controllers\n\
             controllerDLegerPeers=n0-{controller}\n\
             controllerDLegerSelfId=n0\n",
            self.port
        );
        let name_server_pid = self.spawn(processes, SERVERS, NAME_SERVER, &settings)?;
        wait_for_port(self.port + 1, &log_path(self.folder, SERVERS)).await?;

        let mut pids = Vec::new();
        let mut addresses = Vec::new();
        for (server, port) in (0..SERVERS).zip((self.port + 4..).step_by(PORTS_PER_BROKER)) {
            let settings = format!(
                "{BROKER_SETTINGS}listenPort={port}\nnamesrvAddr={name_server}\ncontrollerAddr={controller}\n"
            );
            pids.push(self.spawn(processes, server, BROKER, &settings)?);
            addresses.push(format!("127.0.0.1:{port}"));
            wait_for_port(port, &log_path(self.folder, server)).await?;
        }
        pids.push(name_server_pid);

        let mut driver = self.program(self.folder, "RocketMqDriver");
        driver.args([self.driver.port.to_string(), name_server, controller]);
        processes.spawn(&mut driver, &self.folder.join("driver.log"))?;
        Ok((pids, addresses))
    }

    fn spawn(
        &self,
        processes: &mut Processes,
        server: usize,
        class: &str,
        settings: &str,
    ) -> Result<u32, Error> {
        let home = self.folder.join((server + 1).to_string());
        let file = home.with_extension("properties");
        fs::write(&file, settings).map_err(Error::on(&file))?;
        processes
            .spawn(self.program(&home, class).arg("-c").arg(&file), &log_path(self.folder, server))
    }

    /// It keeps its data and its logs in `home`.
    fn program(&self, home: &Path, class: &str) -> Command {
        let mut command = java(self.jars);
        for package in ["java.nio", "sun.nio.ch", "jdk.internal.ref", "jdk.internal.misc"] {
            command.arg(format!("--add-opens=java.base/{package}=ALL-UNNAMED"));
        }
        command
            .env("ROCKETMQ_HOME", home)
            .arg(format!("-Duser.home={}", home.display()))
            .arg(class);
        command
    }
}
