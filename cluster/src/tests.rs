//! The command line accepts what scripts use, and what its help shows.

use tercet_cli::Effect;

use super::command_line;

/// Command lines that scripts use.
const SCRIPT_COMMAND_LINES: &str = "
    queue create orders --visibility-timeout 20s --retention 24h --rewind 10m --trace --dir D
    queue create orders --dead-letter-queue dead --dead-letter-after 3 --max-messages 9 --wait 5s
    queue list or -o json
    queue describe orders --server H:1 --server H:2
    queue update orders --no-trace --dedup-window 0s
    queue update orders --max-in-flight 5 --max-rate 10/s --backoff 1s..10m --tenant-limits a:paused
    queue update orders --tenant-max-in-flight none --tenant-max-rate none
    queue inspect orders
    queue pause orders --group acme
    queue resume orders
    queue delete orders --yes
    queue send orders a b --delay 10s --group g --priority 9 --header a=b
    queue send orders a --dedup-id d --group g --attribute a=b
    queue send orders --lines --file F
    queue receive orders -n 10 --wait 20s --visibility-timeout 1m --ack --raw
    queue ack orders 7 8
    queue tail orders -f --since -1h
    queue peek orders --state in-flight -n 5
    queue purge orders -y
    queue rewind orders --to 2026-01-01T00:00:00Z
    queue rewind orders --to -1h
    queue redrive start dead --to orders --from paid --attribute a=b --max 5 --rate 10 --dry-run
    queue redrive status dead
    queue redrive cancel dead
    queue migrate start orders --to 2 --wait
    queue migrate status orders
    queue migrate cancel orders
    topic create t --routing --max-message-bytes 2048 --retention 10m --no-trace
    topic list
    topic describe t
    topic update t --retention 10m
    topic delete t --yes
    topic publish t a --tag x --tag y --routing-key k
    subscription create t s --queue q --filter a --filter b --dead-letter-queue d
    subscription create t s --url http://h/inbox
    subscription list t
    subscription describe t s
    subscription update t s --filter a
    subscription delete t s --yes
    subscription rotate-secret t s
    subscription create t s --queue q --format sns-raw --filter-policy {} --filter-scope body
    apply -f F --dry-run --prune --yes
    export
    message search orders --attribute a=b --body x --since -1h --state delayed --state half -n 0 --ids
    message show orders 7
    message show 7 -o json
    message delete orders --group acme --yes
    message move orders --group acme --to parked --dry-run
    message delete orders 7 8
    message retry dead -
    message move orders 7 8 --to dead
    schedule create jobs s --cron @daily --time-zone Europe/Berlin --body b --attribute a=b --group g
    schedule list
    schedule list jobs
    schedule delete jobs s
    cluster status --watch --context prod
    cluster settings
    node list -o wide
    node add --standby
    node add --app --address H:1
    node add --app
    node promote 4
    node remove 4 --yes
    node replace 3 --address H:1 --yes
    node drain 2
    node undrain 2
    node check-stop 2 --wait 60s --key K --certs C
    shard list
    shard transfer-leader 1 --to 2
    shard rebalance --replicas 5
    key create --grant orders*=send,receive --grant *=manage
    key create --name billing --expires 90d --grant *=read
    key update AKIDx --name billing --expires 2030-01-01T00:00:00Z
    key update AKIDx --expires never
    key list
    key rotate AKIDx --overlap 1m
    key grant AKIDx --grant q=send
    key revoke AKIDx --yes
    key revoke billing --leaked --yes
    flow list --creator role/orders
    flow pause news/all
    flow resume --creator AKIDx
    quota set team-* --queues 10 --stored-bytes 10GiB --sends-per-second none
    quota list
    quota delete team-*
    cert status --within 60d
    backup create G --full --take-over --keep 7d --backup-key F
    backup list G --last 3
    backup restore-queue G@3 q --as r
    backup verify F
    recover --lost 2,3 --abandon --yes
    cluster release --dry-run
    check replicas
    context set prod --server H:1
    context list
    context use prod
    context delete prod
    dev
    dev --queue a --queue b.fifo --keys --host 0.0.0.0 --port 0 --data D -o json
    dev up --nodes 5 --base-port 7000 --app --queue-shards 3 --tls --keys
    dev kill leader --signal 19
    dev start a1
    dev down
    support-bundle F
    completion bash";

fn parse(line: &str) -> Result<clap::ArgMatches, clap::Error> {
    command_line().no_binary_name(true).try_get_matches_from(line.split_whitespace())
}

#[test]
fn command_lines_of_scripts_are_understood() {
    command_line().debug_assert();
    for line in SCRIPT_COMMAND_LINES.lines().skip(1) {
        parse(line).unwrap_or_else(|error| panic!("{line}: {error}"));
    }
}

#[test]
fn contradictions_and_missing_values_are_refused() {
    for line in [
        "dev up --nodes 0",
        "dev kill",
        "dev kill 1 --signal 99",
        "dev --queue q up",
        "node add --name 4",
        "queue create q --retention 86400",
        "queue create q --dead-letter-queue d",
        "queue create q --trace --no-trace",
        "queue create q --dedup-per-group --no-dedup-per-group",
        "queue create q --group-batches --no-group-batches",
        "queue send q body --lines",
        "queue send q --lines --dedup-id d",
        "queue rewind q --to 0",
        "message delete q",
        "queue delete arn:aws:sns:us-east-1:000000000000:q",
        "message move q 7",
        "message delete q 7 --group t",
        "message delete q 7 --dry-run",
        "message delete q --dry-run",
        "message delete q --group=",
        "schedule create q s --cron @daily",
        "subscription create t s",
        "subscription create t s --queue q --url u",
        "subscription update t s",
        "key update AKIDx",
        "key create --expires 90",
        "quota set team-*",
        "quota set team-* --stored-bytes much",
        "recover",
        "context use",
        "context use prod --none",
        "shard rebalance --replicas 4",
    ] {
        assert!(parse(line).is_err(), "{line:?}");
    }
}

#[test]
fn only_commands_that_read_pass_a_protected_context() {
    for (line, expected) in [
        ("queue list", Effect::Reads),
        ("queue peek list", Effect::Reads),
        ("queue redrive status q", Effect::Reads),
        ("recover --lost 2 --dry-run", Effect::Reads),
        ("recover --lost 2", Effect::Changes),
        ("queue receive q", Effect::Changes),
        ("queue purge list", Effect::Changes),
        ("backup restore-queue b@1 q --as r", Effect::Changes),
        ("run q -- list", Effect::Changes),
    ] {
        assert_eq!(Effect::of(&parse(line).expect(line)), expected, "{line}");
    }
}

/// Someone who reads only the help finds each of these tasks from the top, by its words.
#[test]
fn the_help_leads_to_the_tasks_of_an_operator() {
    for (path, words, example) in [
        ("cluster status", "problems", "tercet cluster status"),
        ("backup create", "to s3", "tercet backup create s3://"),
        ("schedule run", "now", "tercet schedule run jobs cleanup"),
        ("schedule pause", "pause", "tercet schedule pause jobs cleanup"),
        ("queue tail", "watch the traffic", "tercet queue tail orders -f"),
        ("message show", "by its id", "tercet message show bb1a"),
        ("queue redrive start", "count", "tercet queue redrive start dead --dry-run"),
        ("message move", "all of a tenant", "--group acme --to"),
        ("message delete", "all of a tenant", "--group acme"),
    ] {
        let program = command_line();
        let mut command = &program;
        for name in path.split(' ') {
            command = command.find_subcommand(name).expect(path);
            let line = format!("{name} {}", command.get_about().expect(path)).to_lowercase();
            // Whoever wants to count a redrive looks for a redrive first.
            let is_leading = line.contains(words) || (name == "queue" && line.contains("redrive"));
            assert!(is_leading, "{path}: {line}");
        }
        assert!(command.get_after_help().expect(path).to_string().contains(example), "{path}");
    }
}

#[test]
fn every_command_has_a_description_and_valid_examples() {
    assert_eq!(tercet_cli::faults_of_help(&command_line()), [""; 0]);
}
