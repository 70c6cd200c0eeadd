//! Asks the operating system what has become of a process: Linux through `/proc`, and others, such
//! as macOS, through `ps`.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::process::Command;

/// Linux truncates the name of a process to this length.
const MAX_NAME_BYTES: usize = 15;
/// The command line of a node is much shorter.
const MAX_COMMAND_LINE_BYTES: usize = 64 * 1024;
/// Position of the number of threads in `/proc/PID/stat`, after the name.
const STAT_THREAD_COUNT_FIELD: usize = 17;

/// What has become of the process that was started under a pid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProcessState {
    /// It is still loading its program, and has no command line yet.
    Starting,
    Running,
    /// It was killed, and still has its files and ports open. Just after its start it may look the
    /// same.
    Exiting,
    /// It has ended. Another process may have its pid.
    Gone,
}

/// The state of the process that was started as `binary`, with the argument `data`.
pub(super) fn state(pid: u32, binary: &str, data: &Path) -> ProcessState {
    if cfg!(target_os = "linux") {
        state_from_proc(pid, binary, data)
    } else {
        state_from_ps(pid, binary, data)
    }
}

fn state_from_proc(pid: u32, binary: &str, data: &Path) -> ProcessState {
    let Ok(line) = read_command_line(pid) else { return ProcessState::Gone };
    if is_node(&line, binary, data) {
        return ProcessState::Running;
    }
    if !line.is_empty() {
        return ProcessState::Gone;
    }

    // The kernel clears the command line before it closes the files.
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    if has_open_files(&stat, binary) {
        ProcessState::Exiting
    } else if live_process_name(&stat).is_some() {
        ProcessState::Starting
    } else {
        ProcessState::Gone
    }
}

/// Reads with one system call. If the process exited between two, its line would be cut short, and
/// look like that of another program.
fn read_command_line(pid: u32) -> io::Result<Vec<u8>> {
    let mut line = vec![0; MAX_COMMAND_LINE_BYTES];
    let bytes = File::open(format!("/proc/{pid}/cmdline"))?.read(&mut line)?;
    line.truncate(bytes);
    Ok(line)
}

/// Whether a command line, with arguments ended by NUL, is that of `binary` with the argument
/// `data`.
fn is_node(line: &[u8], binary: &str, data: &Path) -> bool {
    let mut words = line.split(|byte| *byte == 0).map(OsStr::from_bytes);
    let program = words.next().and_then(|program| Path::new(program).file_name());
    program == Some(OsStr::new(binary)) && words.any(|word| Path::new(word) == data)
}

/// Whether a line of `/proc/PID/stat` is that of a living process of `binary`.
fn has_open_files(stat: &str, binary: &str) -> bool {
    let name = binary.get(..MAX_NAME_BYTES).unwrap_or(binary);
    live_process_name(stat) == Some(name)
}

/// The name in a line of `/proc/PID/stat`, which reads `pid (name) state …`. Returns `None` if the
/// process has ended. A zombie with more than one thread has not ended: its other threads may still
/// write to files.
fn live_process_name(stat: &str) -> Option<&str> {
    let (head, tail) = stat.rsplit_once(") ")?;
    let (_, name) = head.split_once(" (")?;

    let threads =
        tail.split(' ').nth(STAT_THREAD_COUNT_FIELD).and_then(|count| count.parse::<u32>().ok());
    let has_ended = tail.starts_with(['Z', 'X']) && threads.unwrap_or(0) < 2;
    if has_ended { None } else { Some(name) }
}

fn state_from_ps(pid: u32, binary: &str, data: &Path) -> ProcessState {
    let mut ps = Command::new("ps");
    ps.args(["-ww", "-o", "stat=", "-o", "command=", "-p", &pid.to_string()]);
    // In another locale, ps escapes the letters of a path that are not ASCII.
    ps.env("LC_ALL", "en_US.UTF-8");

    match ps.output() {
        Ok(output) => parse_ps_line(&String::from_utf8_lossy(&output.stdout), binary, data),
        Err(error) => {
            tracing::warn!(pid, %error, "cannot run ps, so the process counts as ended");
            ProcessState::Gone
        }
    }
}

/// Reads the state and the command line that `ps` has printed. Spaces separate the arguments.
fn parse_ps_line(line: &str, binary: &str, data: &Path) -> ProcessState {
    let Some((flags, command)) = line.trim().split_once(' ') else { return ProcessState::Gone };
    let command = command.trim_start();
    if flags.starts_with('Z') {
        return ProcessState::Gone;
    }
    // macOS shows only the name once the memory of the process is gone.
    if command == format!("({binary})") {
        return ProcessState::Exiting;
    }

    let runs_binary =
        command.starts_with(&format!("{binary} ")) || command.contains(&format!("/{binary} "));
    let has_data = format!("{command} ").contains(&format!(" {} ", data.display()));
    if runs_binary && has_data { ProcessState::Running } else { ProcessState::Gone }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_recognized_by_its_binary_and_its_data_directory() {
        let table: [(&str, bool); 7] = [
            ("/x/release/tercet\0--node\x001\0--data\0/c/1\0--grpc\0h:1\0", true),
            ("tercet\0--data\0/c/1", true),
            ("", false),
            ("/x/redpacket-app\0--data\0/c/1\0", false),
            ("/x/tercet\0--data\0/c/11\0", false),
            ("/x/tercet\0--data\0", false),
            ("vim\0tercet\0--data\0/c/1\0", false),
        ];
        for (line, expected) in table {
            let is_node = is_node(line.as_bytes(), "tercet", Path::new("/c/1"));
            assert_eq!(is_node, expected, "{line:?}");
        }
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn the_command_line_of_an_exiting_process_is_whole_or_empty() {
        let zeros = "0".repeat(1_000);
        let whole = ["sleep", "0.002", &zeros, ""].join("\0");

        for _ in 0..100 {
            let mut child = Command::new("sleep").args(["0.002", &zeros]).spawn().expect("sleep");
            while child.try_wait().expect("its state").is_none() {
                let line = read_command_line(child.id()).unwrap_or_default();
                // Just after its start, it may still have the command line of this test.
                let is_cut = line.len() < whole.len() && whole.as_bytes().starts_with(&line);
                assert!(line.is_empty() || !is_cut, "{} bytes", line.len());
            }
            child.wait().expect("it has ended");
        }
    }

    #[test]
    fn a_killed_process_holds_its_files_until_all_threads_have_ended() {
        let table = [
            ("7 (tercet) R 1 7 7 0", true),
            ("7 (tercet) D 1 7 7 0", true),
            ("7 (tercet) Z 1 7 7 0", false),
            ("7 (tercet) X 1 7 7 0", false),
            ("7 (tercet) Z 1 7 7 0 -1 4 0 0 0 0 5 6 0 0 25 5 3 0", true),
            ("7 (tercet) Z 1 7 7 0 -1 4 0 0 0 0 5 6 0 0 25 5 1 0", false),
            ("7 (kworker/0:1) I 2 0 0 0", false),
            ("", false),
        ];
        for (stat, expected) in table {
            assert_eq!(has_open_files(stat, "tercet"), expected, "{stat:?}");
        }
        assert!(has_open_files("7 (a-name-that-is-) S 1", "a-name-that-is-cut"));
        // Before its program is loaded, a process has the name of its parent.
        assert_eq!(live_process_name("7 (tokio-rt-worker) D 1"), Some("tokio-rt-worker"));
    }

    #[test]
    fn a_line_of_ps_shows_the_state() {
        for (line, expected) in [
            ("Ss   /x y/tercet server --data /c d/1\n", ProcessState::Running),
            ("T  tercet server --data /c d/1 --tls /t\n", ProcessState::Running),
            ("?E   (tercet)\n", ProcessState::Exiting),
            ("Z    (tercet)\n", ProcessState::Gone),
            ("S    /x/tercet server --data /c d/11\n", ProcessState::Gone),
            ("S    /x/redpacket-app server --data /c d/1\n", ProcessState::Gone),
            ("S    vim tercet /c d/1\n", ProcessState::Gone),
            ("", ProcessState::Gone),
        ] {
            assert_eq!(parse_ps_line(line, "tercet", Path::new("/c d/1")), expected, "{line:?}");
        }
    }
}
