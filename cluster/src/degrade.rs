//! `tercet degrade`: turns features of the payment server (the "app") off, to protect the rest of
//! it under overload. Opening red packets and paying cannot be turned off.
//!
//! `lists=off` refuses requests for lists and views. `grabs=N` limits the rate of grabs, which
//! check whether a packet has a share left. `credits=queued` books claimed shares through the queue
//! instead of at once.
//!
//! The settings are a file in the data directory of each app node. Nodes read it every second, and
//! it survives restarts.

use std::fs;
use std::path::{Path, PathBuf};

use clap::Subcommand;

use crate::cluster_dir::NodeKind;
use crate::error::Error;
use crate::output::Record;
use crate::target::CommonOptions;

const FILE: &str = "degradation";
const TEMPORARY_FILE: &str = "degradation.new";

/// Commands of `tercet degrade`.
#[derive(Debug, Subcommand)]
pub(crate) enum DegradeCommand {
    /// Change settings: lists=on|off, grabs=all|NUMBER (per second and node),
    /// credits=direct|queued.
    #[command(after_help = "Examples:
  tercet degrade set lists=off grabs=500
  tercet degrade set credits=queued --data /var/lib/tercet/app")]
    Set {
        /// The settings.
        #[arg(required = true, value_name = "SETTING", value_parser = parse_setting)]
        settings: Vec<Setting>,
        #[command(flatten)]
        nodes: AppNodes,
    },
    /// Show the settings of each node.
    #[command(after_help = "Example: tercet degrade status")]
    Status {
        #[command(flatten)]
        nodes: AppNodes,
    },
}

/// A setting. Without a value the feature is not degraded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Setting {
    name: &'static str,
    value: Option<String>,
}

fn parse_setting(text: &str) -> Result<Setting, String> {
    let (name, value) = text.split_once('=').unwrap_or((text, ""));
    let setting = |name, value: Option<&str>| Setting { name, value: value.map(str::to_owned) };
    match (name, value) {
        ("lists", "on") => Ok(setting("lists", None)),
        ("lists", "off") => Ok(setting("lists", Some("off"))),
        ("grabs", "all") => Ok(setting("grabs", None)),
        ("grabs", number) if number.parse::<u32>().is_ok() => Ok(setting("grabs", Some(number))),
        ("credits", "direct") => Ok(setting("credits", None)),
        ("credits", "queued") => Ok(setting("credits", Some("queued"))),
        _ => Err("write lists=on|off, grabs=all|NUMBER or credits=direct|queued".to_owned()),
    }
}

/// The app nodes to degrade.
#[derive(Debug, clap::Args)]
pub(crate) struct AppNodes {
    /// Data directory of an app node on this machine. By default the command applies to all app
    /// nodes of the local cluster.
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
}

impl AppNodes {
    /// The nodes with their data directories.
    fn find(&self, options: &CommonOptions) -> Result<Vec<(String, PathBuf)>, Error> {
        if let Some(data) = &self.data {
            // Only queue nodes have group 0.
            if !data.join("group-1").exists() || data.join("group-0").exists() {
                let reason = format!("{} is not the data directory of an app node", data.display());
                return Err(Error::Other(reason));
            }
            return Ok(vec![(data.display().to_string(), data.clone())]);
        }
        let directory = options.cluster.local()?;
        let cluster = directory.cluster()?;
        let nodes = cluster.of(NodeKind::App).iter();
        Ok(nodes.map(|node| (node.node.clone(), directory.data(&node.node))).collect())
    }
}

/// Runs a command.
pub(crate) fn run(options: &CommonOptions, command: &DegradeCommand) -> Result<bool, Error> {
    let nodes = match command {
        DegradeCommand::Set { settings, nodes } => {
            let nodes = nodes.find(options)?;
            for (_, data) in &nodes {
                write_settings(data, settings)?;
            }
            nodes
        }
        DegradeCommand::Status { nodes } => nodes.find(options)?,
    };
    let record = |(node, data): &(String, PathBuf)| {
        let text = read_settings(data)?;
        let settings: Vec<String> = text.lines().map(|line| line.replacen(' ', "=", 1)).collect();
        Ok(Record::default().with("node", node.as_str()).with("degraded", settings))
    };
    let records: Result<Vec<Record>, Error> = nodes.iter().map(record).collect();
    options.output.list(&records?);
    Ok(true)
}

/// Changes these settings in the file of the node with the data directory `data`.
fn write_settings(data: &Path, settings: &[Setting]) -> Result<(), Error> {
    // The lock keeps concurrent commands from undoing each other's changes.
    let lock = fs::File::open(data).map_err(Error::on(data))?;
    lock.lock().map_err(Error::on(data))?;
    let text =
        settings.iter().fold(read_settings(data)?, |text, setting| with_setting(&text, setting));
    let (file, new) = (data.join(FILE), data.join(TEMPORARY_FILE));
    fs::write(&new, text).map_err(Error::on(&new))?;
    fs::rename(&new, &file).map_err(Error::on(&file))
}

fn read_settings(data: &Path) -> Result<String, Error> {
    let file = data.join(FILE);
    match fs::read_to_string(&file) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(String::new()),
        read => read.map_err(Error::on(&file)),
    }
}

/// The text of the file after one setting is changed. The other lines stay as they are.
fn with_setting(text: &str, setting: &Setting) -> String {
    let other_lines = text
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty() && line.split(' ').next() != Some(setting.name));
    let new_line = setting.value.as_ref().map(|value| format!("{} {value}", setting.name));
    other_lines.map(str::to_owned).chain(new_line).map(|line| line + "\n").collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_changes_and_the_others_stay() {
        let table = [
            ("", "lists=off", "lists off\n"),
            ("grabs 500\n", "lists=off", "grabs 500\nlists off\n"),
            ("grabs 500\nlists off\n", "grabs=9", "lists off\ngrabs 9\n"),
            ("grabs 500\nlists off\n", "lists=on", "grabs 500\n"),
            ("credits queued\n", "credits=direct", ""),
        ];
        for (text, change, expected) in table {
            assert_eq!(
                with_setting(text, &parse_setting(change).expect("a setting")),
                expected,
                "{change}"
            );
        }
        for text in ["", "lists", "lists=maybe", "grabs=some", "money=off"] {
            assert!(parse_setting(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn only_the_data_directory_of_an_app_node_is_accepted() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let nodes = AppNodes { data: Some(directory.path().to_owned()) };
        let options = CommonOptions::default();
        assert!(nodes.find(&options).is_err(), "an empty directory must be refused");
        fs::create_dir(directory.path().join("group-1")).expect("a directory");
        assert!(nodes.find(&options).is_ok());
        fs::create_dir(directory.path().join("group-0")).expect("a directory");
        assert!(nodes.find(&options).is_err(), "the directory of a queue node must be refused");
    }
}
