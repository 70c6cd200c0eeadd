//! Servers as child processes, each in a process group of its own.

use std::fs::File;
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};
use tokio::time::sleep;

use crate::error::Error;

/// Servers are ready within this time.
pub(crate) const READY_TIMEOUT: Duration = Duration::from_secs(90);
/// Servers that have not exited this long after SIGTERM are killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);
/// Pause between checks of a condition.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The range in which free ports are chosen. It is below the kernel's ephemeral ports.
const PORTS: std::ops::Range<u16> = 21_000..32_000;

/// Child processes. They are killed when this is dropped.
#[derive(Debug, Default)]
pub(crate) struct Processes(Vec<Child>);

impl Processes {
    /// Starts a process that writes its output to `log`. Returns its id.
    pub(crate) fn spawn(&mut self, command: &mut Command, log: &Path) -> Result<u32, Error> {
        let open = || File::options().create(true).append(true).open(log).map_err(Error::on(log));
        let program = Path::new(command.get_program()).to_owned();
        command.stdin(Stdio::null()).stdout(open()?).stderr(open()?).process_group(0);
        let child = command.spawn().map_err(Error::on(&program))?;
        let pid = child.id();
        self.0.push(child);
        Ok(pid)
    }

    fn signal(&self, signal: Signal) {
        for group in self.0.iter().filter_map(|child| to_pid(child.id())) {
            // The group may have ended.
            let _ = kill_process_group(group, signal);
        }
    }

    /// Whether any process of the children's process groups still exists.
    fn is_running(&mut self) -> bool {
        // Reap the children that have exited. A zombie would still count as a member of its group.
        self.0.iter_mut().for_each(|child| _ = child.try_wait());
        let mut groups = self.0.iter().filter_map(|child| to_pid(child.id()));
        groups.any(|group| test_kill_process_group(group).is_ok())
    }

    /// Stops all processes, including those that SIGSTOP has suspended.
    pub(crate) async fn stop(&mut self) {
        self.signal(Signal::TERM);
        self.signal(Signal::CONT);
        let deadline = Instant::now() + STOP_TIMEOUT;
        while self.is_running() {
            if Instant::now() > deadline {
                self.signal(Signal::KILL);
            }
            sleep(POLL_INTERVAL).await;
        }
        self.0.clear();
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
    }
}

/// The id of a process as the system calls take it.
pub(crate) fn to_pid(pid: u32) -> Option<Pid> {
    Pid::from_raw(i32::try_from(pid).ok()?)
}

/// The first of `count` consecutive free ports.
pub(crate) fn free_ports(count: u16) -> Result<u16, Error> {
    let is_free = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
    let mut blocks = PORTS.step_by(usize::from(count));
    let block = blocks.find(|first| (*first..first + count).all(is_free));
    block.ok_or_else(|| Error::Other(format!("no {count} consecutive ports are free")))
}

/// Waits until a server listens at a port.
pub(crate) async fn wait_for_port(port: u16, log: &Path) -> Result<(), Error> {
    let deadline = Instant::now() + READY_TIMEOUT;
    while TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_err() {
        if Instant::now() > deadline {
            let text = format!("nothing listens at port {port}; see {}", log.display());
            return Err(Error::Other(text));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn stop_ends_suspended_processes_and_their_children() {
        let mut processes = Processes::default();
        let mut shell = Command::new("sh");
        let pid = processes.spawn(shell.args(["-c", "sleep 60 & wait"]), Path::new("/dev/null"));
        let group = to_pid(pid.expect("a shell starts")).expect("the shell has a process id");
        kill_process_group(group, Signal::STOP).expect("the shell is running");
        processes.stop().await;
        assert!(test_kill_process_group(group).is_err());
    }
}
