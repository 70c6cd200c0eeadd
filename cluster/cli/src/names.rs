//! Lets every argument that names a queue or a topic take its URL or ARN too, as the AWS SDKs print
//! them.

use clap::{Arg, Command};

use crate::safeguard;

/// An ARN of SQS was given for a topic, or one of SNS for a queue.
#[derive(Debug, thiserror::Error)]
#[error("an ARN of {service} does not fit here")]
struct WrongService {
    service: &'static str,
}

/// The ids of the arguments that name a queue or a topic. Others do so if their value is called
/// `QUEUE`.
const NAME_ARGUMENTS: [&str; 2] = ["queue", "topic"];

/// Changes all such arguments of `command` and of its subcommands.
pub(crate) fn accept_urls_and_arns(command: Command) -> Command {
    command.mut_args(accept_in_argument).mut_subcommands(accept_urls_and_arns)
}

fn accept_in_argument(argument: Arg) -> Arg {
    let is_name = NAME_ARGUMENTS.contains(&argument.get_id().as_str())
        || argument.get_value_names().is_some_and(|names| names.iter().any(|it| it == "QUEUE"));
    if !is_name {
        return argument;
    }

    let other_service = if argument.get_id() == "topic" { "sqs" } else { "sns" };
    argument.value_parser(move |text: &str| {
        if text.starts_with("arn:") && text.split(':').nth(2) == Some(other_service) {
            return Err(WrongService { service: other_service });
        }

        if let Some(host) = host_in(text) {
            safeguard::note_host_of_url(host);
        }
        Ok(name_in(text).to_owned())
    })
}

/// The host of a URL, without its port.
fn host_in(text: &str) -> Option<&str> {
    let (_, rest) = text.split_once("://")?;
    rest.split('/').next().map(without_port)
}

/// The host in `HOST` or `HOST:PORT`.
pub(crate) fn without_port(address: &str) -> &str {
    match address.rsplit_once(':') {
        Some((host, port)) if port.parse::<u16>().is_ok() => host,
        _ => address,
    }
}

/// The name in a queue's URL, or in the ARN of a queue or topic. Any other text is returned as it
/// is.
fn name_in(text: &str) -> &str {
    if let Some(rest) = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://")) {
        let host_and_path = rest.trim_end_matches('/');
        return match host_and_path.rsplit_once('/') {
            Some((_, name)) => name,
            None => text,
        };
    }

    // The ARN of a subscription has one more part, and does not stand for its topic.
    match text.split(':').collect::<Vec<_>>()[..] {
        ["arn", _partition, "sqs" | "sns", _region, _account, name] => name,
        _ => text,
    }
}

/// The message group and the tenant that a `MessageGroupId` stands for in this queue. One of them
/// is empty.
pub(crate) fn group_or_tenant(queue: &str, id: String) -> (String, String) {
    if queue.ends_with(".fifo") { (id, String::new()) } else { (String::new(), id) }
}

/// What `--group` selects in a search, a deletion, a move or a redrive.
pub(crate) fn filter_by_group(
    queue: &str,
    message_group_id: String,
) -> tercet_client::MessageFilter {
    let (group, tenant) = group_or_tenant(queue, message_group_id);
    tercet_client::MessageFilter { group, tenant, ..Default::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_or_an_arn_stands_for_its_name() {
        for (text, expected) in [
            ("orders", Some("orders")),
            ("https://queue-lb/000000000000/orders.fifo", Some("orders.fifo")),
            ("http://127.0.0.1:9324/000000000000/orders/", Some("orders")),
            ("arn:aws:sqs:us-east-1:000000000000:orders", Some("orders")),
            ("arn:aws-cn:sns:cn-north-1:000000000000:news", Some("news")),
            ("https://queue-lb/", None),
            ("arn:aws:sns:us-east-1:000000000000:news:5f3a", None),
            ("arn:aws:s3:::orders", None),
        ] {
            assert_eq!(name_in(text), expected.unwrap_or(text));
        }
    }
}
