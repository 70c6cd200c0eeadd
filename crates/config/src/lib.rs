//! Reads the settings of a server. Each flag can also be a variable of the environment or a key of
//! a TOML file: `--key-rate 5`, `TERCET_KEY_RATE=5` or `key-rate = 5`, in this order of precedence.
//!
//! The settings are defined once, as flags. Those of the file are appended to the command line, so
//! that they pass the same checks.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt::Display;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::process::ExitCode;
use std::sync::OnceLock;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command, Parser};
use toml::{Table, Value};

/// The default HTTP port is the gRPC port plus this.
const HTTP_PORT_OFFSET: u16 = 100;

static IN_EFFECT: OnceLock<BTreeMap<String, String>> = OnceLock::new();

/// Why the settings cannot be used.
#[derive(Debug, thiserror::Error)]
enum ConfigError {
    #[error("{file}: {problem}")]
    File { file: String, problem: FileProblem },
    #[error("node {0} is not among the members; add --member {0}=HOST:PORT")]
    NotMember(u64),
    #[error(
        "cannot resolve {address}, the address of this node; name the one to listen on with --grpc \
         ({cause})"
    )]
    Unresolved { address: String, cause: io::Error },
    #[error(
        "{0}, the address of this node, resolves to loopback; name the one to listen on with --grpc"
    )]
    Loopback(String),
    #[error(
        "the gRPC port plus {HTTP_PORT_OFFSET} is not a port; name the HTTP address with --http"
    )]
    NoHttpPort,
}

/// What is wrong with the file of settings.
#[derive(Debug, thiserror::Error)]
enum FileProblem {
    #[error(transparent)]
    Unreadable(#[from] io::Error),
    #[error(transparent)]
    Syntax(#[from] toml::de::Error),
    #[error("unknown setting {0:?}; see --help")]
    UnknownSetting(String),
    #[error("{0} is not a switch")]
    NotSwitch(String),
    #[error("{0} takes one value")]
    NotList(String),
}

/// A member is not written as `ID=HOST:PORT`.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "expected a number from 1 and an address, as in 1=127.0.0.1:7101 or 1=queue-1.example:7101"
)]
pub struct MemberSyntaxError;

/// The command line of a server with the settings `C`. These must have the fields `node`,
/// `members`, `grpc` and `http`.
#[must_use]
pub fn command<C: Parser>() -> Command {
    let file = Arg::new("config").long("config").value_name("FILE").help(
        "TOML file with settings, named as these flags. The environment and flags override it",
    );
    C::command().arg(file).mut_args(|arg| with_variable(with_optional_address(arg)))
}

/// Makes `--grpc` and `--http` optional, because [`default_addresses`] can supply them.
fn with_optional_address(arg: Arg) -> Arg {
    let has_default = ["grpc", "http"].contains(&arg.get_id().as_str());
    if has_default { arg.required(false) } else { arg }
}

/// Lets the variable `TERCET_<FLAG>` set a flag. An empty variable counts as absent.
fn with_variable(arg: Arg) -> Arg {
    let name = arg.get_long().unwrap_or_default().replace('-', "_").to_uppercase();
    let variable = format!("TERCET_{name}");
    let value = std::env::var_os(&variable);
    if value.as_ref().is_some_and(|value| value.is_empty()) {
        return arg;
    }

    // Only in a variable does a comma separate values.
    let is_list = value.is_some() && matches!(arg.get_action(), ArgAction::Append);
    let delimiter = if is_list { Some(',') } else { None };
    arg.env(variable).hide_env_values(true).value_delimiter(delimiter)
}

/// Reads the settings. `program` is the name for help texts, and `flags` are the arguments after
/// it.
///
/// Errors: a flag, a variable or the file is invalid, or no address to listen on can be derived.
pub fn parse<C: Parser>(
    program: &str,
    flags: impl IntoIterator<Item = OsString>,
) -> Result<C, clap::Error> {
    let mut command = command::<C>().bin_name(program).no_binary_name(true);
    let mut flags: Vec<OsString> = flags.into_iter().collect();

    // The first pass ignores errors, because the file may supply required settings.
    let given = command.clone().ignore_errors(true).try_get_matches_from(&flags)?;
    let from_file = file_flags(&command, &given);
    flags.extend(from_file.map_err(|error| command.error(ErrorKind::InvalidValue, error))?);

    let addresses = default_addresses(&command.try_get_matches_from_mut(&flags)?);
    flags.extend(addresses.map_err(|error| command.error(ErrorKind::InvalidValue, error))?);

    let matches = command.try_get_matches_from_mut(&flags)?;
    IN_EFFECT.get_or_init(|| values_of(&command, &matches));
    C::from_arg_matches(&matches)
}

/// Ends a run with `--check`. After an error, it prints the error and exits the process.
///
/// Call it before any file is created. The check runs as root, so root would own such a file.
pub fn report_check(result: Result<(), impl Display>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => clap::Error::raw(ErrorKind::InvalidValue, format!("{error}\n")).exit(),
    }
}

/// The settings that this process has read with [`parse`], including defaults, by the names of
/// their flags.
#[must_use]
pub fn settings_in_effect() -> BTreeMap<String, String> {
    IN_EFFECT.get().cloned().unwrap_or_default()
}

fn values_of(command: &Command, matches: &ArgMatches) -> BTreeMap<String, String> {
    let settings = command.get_arguments().filter(|arg| !arg.is_hide_set()).filter_map(|arg| {
        let values = matches.try_get_raw(arg.get_id().as_str()).ok()??;
        let values: Vec<_> = values.map(|value| value.to_string_lossy()).collect();
        Some((arg.get_long()?.to_owned(), values.join(",")))
    });
    settings.collect()
}

/// The settings of the file as flags, except those that are in `given`.
fn file_flags(command: &Command, given: &ArgMatches) -> Result<Vec<OsString>, ConfigError> {
    let Some(file) = given.get_one::<String>("config") else { return Ok(Vec::new()) };
    read_flags(file, command, given)
        .map_err(|problem| ConfigError::File { file: file.clone(), problem })
}

fn read_flags(
    file: &str,
    command: &Command,
    given: &ArgMatches,
) -> Result<Vec<OsString>, FileProblem> {
    let table: Table = std::fs::read_to_string(file)?.parse()?;

    let mut flags = Vec::new();
    for (key, value) in table {
        let arg =
            command.get_arguments().find(|arg| arg.get_long() == Some(&key) && key != "config");
        let Some(arg) = arg else { return Err(FileProblem::UnknownSetting(key)) };

        // The command line and the environment take precedence.
        let source = given.value_source(arg.get_id().as_str());
        if source.is_some_and(|source| source != ValueSource::DefaultValue) {
            continue;
        }

        let is_list = matches!(arg.get_action(), ArgAction::Append);
        match value {
            Value::Boolean(_) if arg.get_action().takes_values() => {
                return Err(FileProblem::NotSwitch(key));
            }
            Value::Boolean(true) => flags.push(format!("--{key}").into()),
            Value::Boolean(false) => {}
            Value::Array(_) | Value::Table(_) if !is_list => return Err(FileProblem::NotList(key)),
            value => flags.extend(texts(value).iter().map(|text| format!("--{key}={text}").into())),
        }
    }
    Ok(flags)
}

/// The values of a flag: one for each element of an array, and `KEY=VALUE` for each entry of a
/// table.
fn texts(value: Value) -> Vec<String> {
    match value {
        Value::String(text) => vec![text],
        Value::Integer(number) => vec![number.to_string()],
        Value::Float(number) => vec![number.to_string()],
        Value::Boolean(is_set) => vec![is_set.to_string()],
        Value::Datetime(time) => vec![time.to_string()],
        Value::Array(values) => values.into_iter().flat_map(texts).collect(),
        Value::Table(table) => table
            .into_iter()
            .map(|(key, value)| format!("{key}={}", texts(value).join(",")))
            .collect(),
    }
}

/// The flags `--grpc` and `--http`, if they are missing. They follow from this node's member
/// address.
fn default_addresses(given: &ArgMatches) -> Result<Vec<OsString>, ConfigError> {
    let mut flags = Vec::new();
    let mut address = if let Some(grpc) = given.get_one::<SocketAddr>("grpc") {
        *grpc
    } else {
        let grpc = own_member_address(given)?;
        flags.push(format!("--grpc={grpc}").into());
        grpc
    };

    if !given.contains_id("http") {
        // With port 0 the system chooses both ports.
        if address.port() != 0 {
            let port = address.port().checked_add(HTTP_PORT_OFFSET);
            address.set_port(port.ok_or(ConfigError::NoHttpPort)?);
        }
        flags.push(format!("--http={address}").into());
    }
    Ok(flags)
}

/// Resolves the address that this node has among the members.
fn own_member_address(given: &ArgMatches) -> Result<SocketAddr, ConfigError> {
    let node = given.get_one::<u64>("node").copied().unwrap_or_default();
    let mut members = given.get_many::<(u64, String)>("members").into_iter().flatten();
    let (_, own) =
        members.find(|(member, _)| *member == node).ok_or(ConfigError::NotMember(node))?;

    let resolved =
        resolve(own).map_err(|cause| ConfigError::Unresolved { address: own.clone(), cause })?;

    // On Debian the name of a host often resolves to 127.0.1.1, which no other node reaches.
    let is_host_name = own.parse::<SocketAddr>().is_err() && !own.starts_with("localhost:");
    if is_host_name && resolved.ip().is_loopback() {
        return Err(ConfigError::Loopback(own.clone()));
    }
    Ok(resolved)
}

fn resolve(address: &str) -> io::Result<SocketAddr> {
    address.to_socket_addrs()?.next().ok_or_else(|| io::ErrorKind::NotFound.into())
}

/// Parses `ID=HOST:PORT`. A host name is resolved for each connection, so its IP address may
/// change. Fails if the id is not a number from 1, or if the address is malformed.
pub fn parse_member(text: &str) -> Result<(u64, String), MemberSyntaxError> {
    let (id, address) = text.split_once('=').ok_or(MemberSyntaxError)?;
    let id = id.parse::<u64>().ok().filter(|id| *id > 0).ok_or(MemberSyntaxError)?;

    let has_host_name = address
        .rsplit_once(':')
        .is_some_and(|(host, port)| is_host_name(host) && port.parse::<u16>().is_ok());
    if !has_host_name && address.parse::<SocketAddr>().is_err() {
        return Err(MemberSyntaxError);
    }
    Ok((id, address.to_owned()))
}

fn is_host_name(host: &str) -> bool {
    !host.is_empty()
        && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Parser)]
    struct Settings {
        #[arg(long)]
        node: u64,
        #[arg(long = "member", value_parser = parse_member, required = true)]
        members: Vec<(u64, String)>,
        #[arg(long)]
        grpc: SocketAddr,
        #[arg(long)]
        http: SocketAddr,
        #[arg(long, default_value_t = 1)]
        rate: u32,
        #[arg(long)]
        plain: bool,
    }

    const MEMBERS: &str = "[member]\n1 = '127.0.0.1:7101'\n2 = '127.0.0.2:7102'";

    fn read(settings: &str, flags: &str) -> Result<String, String> {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        std::fs::write(&file, format!("{settings}\n{MEMBERS}")).expect("the file is written");
        let flags = format!("--config {} {flags}", file.path().display());
        let parsed = parse::<Settings>("server", flags.split_whitespace().map(OsString::from));
        let Settings { node, members, grpc, http, rate, plain } =
            parsed.map_err(|error| error.to_string())?;
        Ok(format!("{node} {} {grpc} {http} {rate} {plain}", members.len()))
    }

    #[test]
    fn flags_override_the_file_and_the_addresses_have_defaults() {
        for (settings, flags, expected) in [
            ("node = 1", "", "1 2 127.0.0.1:7101 127.0.0.1:7201 1 false"),
            (
                "node = 1\nrate = 5\nplain = true",
                "--node 2",
                "2 2 127.0.0.2:7102 127.0.0.2:7202 5 true",
            ),
            ("grpc = '[::1]:1'", "--node 3 --member 3=h:1", "3 1 [::1]:1 [::1]:101 1 false"),
            ("node = 1\nhttp = '[::1]:1'", "--rate 7", "1 2 127.0.0.1:7101 [::1]:1 7 false"),
        ] {
            assert_eq!(read(settings, flags).as_deref(), Ok(expected));
        }
    }

    #[test]
    fn an_invalid_setting_is_named() {
        for (settings, expected) in [
            ("node = 1\nrat = 5", "unknown setting \"rat\""),
            ("node = 1\nrate = 'fast'", "--rate"),
            ("node = 1\nplain = 'yes'", "--plain"),
            ("node = 3", "node 3 is not among the members"),
            ("node = 1\nrate = []", "rate takes one value"),
            ("node = 1\nrate = false", "rate is not a switch"),
            ("node = 1\ngrpc = '127.0.0.1:65500'", "with --http"),
            ("", "--node"),
            ("node =", "line 1"),
        ] {
            let error = read(settings, "").expect_err(settings);
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn a_member_is_an_id_and_an_address() {
        assert_eq!(parse_member("2=127.0.0.1:7"), Ok((2, "127.0.0.1:7".to_owned())));
        assert_eq!(parse_member("2=queue-2.nodes:7"), Ok((2, "queue-2.nodes:7".to_owned())));
        assert!(parse_member("2=[::1]:7").is_ok());
        for bad in [
            "",
            "2",
            "0=127.0.0.1:7",
            "x=127.0.0.1:7",
            "2=host",
            "2=127.0.0.1",
            "2=:7",
            "2=a b:7",
            "2=host:99999",
        ] {
            assert!(parse_member(bad).is_err(), "{bad:?}");
        }
    }
}
