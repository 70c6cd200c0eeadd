//! Checks which files may use openraft and RocksDB (the "engines"), protobuf types and the wall
//! clock, and that modules import only downwards.
//!
//! Cargo cannot enforce this, because a crate may need a dependency that most of its files must not
//! use. The rules apply only to code. Comments and strings may mention anything.

use crate::assert_no_violations;
use crate::dependencies::{ENGINES, is_engine};
use crate::repository::{SourceFile, files};
use crate::rust_source::RustSource;

const SERVERS: [&str; 2] = ["queue-server/src", "redpacket-app/src"];
/// Modules of a server that may use protobuf types, besides files named `convert*`.
const API_MODULES: [&str; 2] = ["api", "service"];
/// Modules of the crate `proto` that all files may use, because they are not generated.
const SHARED_PROTO_MODULES: &[&str] =
    &["controls", "ids", "sqs", "child_span", "remote_span", "traces"];
/// The modules of the queue's state machine, from the bottom to the top.
const CORE_LAYERS: Layers = Layers {
    folder: "queue-server/core/src/",
    path: &["crate", "::"],
    modules: &[
        &["model", "collections", "limits"],
        &["storage"],
        &["parts"],
        &["commands"],
        &["queue"],
        &["shard"],
        &["migration"],
        &["transfer"],
        &["history", "topic"],
        &["timers"],
        &["machine"],
    ],
};
/// The same for the queue's service.
const SERVICE_LAYERS: Layers = Layers {
    folder: "queue-server/src/service/",
    path: &["crate", "::", "service", "::"],
    modules: &[
        &["error", "access", "convert", "metrics"],
        &["parts"],
        &["state"],
        &["leader"],
        &["queues"],
        &["messages", "topics"],
        &["definitions", "flows"],
        &["cluster"],
        &["calls"],
        &["test_server"],
    ],
};
/// The same for the payment server, with its four systems in the middle.
const APP_LAYERS: Layers = Layers {
    folder: "redpacket-app/src/",
    path: &["crate", "::"],
    modules: &[
        &["failure", "ids", "limits"],
        &["keys", "overload", "queues", "retry_budget"],
        &["shard"],
        &["sets"],
        &["tenpay"],
        &["packet"],
        &["pay"],
        &["access"],
        &["config"],
        &["audit", "restore", "tls_setup"],
        &["recovery"],
        &["app"],
        &["set"],
        &["hosting"],
        &["api"],
        &["node", "main"],
    ],
};
/// The only file of the servers that reads the wall clock.
const CLOCK_FILE: &str = "crates/replica/src/cluster_clock.rs";
/// Directories with code that the simulation of whole nodes runs.
const SIMULATED_DIRECTORIES: [&str; 4] =
    ["queue-server/src", "redpacket-app/src", "crates/replica/src", "crates/net/src"];
/// Directories with code that does not run in a server.
const CLIENT_DIRECTORIES: [&str; 6] =
    ["bench", "redpacket-app/client", "redpacket-app/cli", "cluster", "queue-client", "tests"];

/// A folder whose modules import only from their own layer and those below.
struct Layers {
    folder: &'static str,
    /// The tokens before the name of one of its modules.
    path: &'static [&'static str],
    modules: &'static [&'static [&'static str]],
}

/// Reports `problem` once for each line that has a matching token. `is_match` gets the token's
/// index. Lexing is slow, so a file is skipped unless its text contains one of the `keywords`.
fn find_tokens(
    file: &SourceFile,
    keywords: &[&str],
    problem: &str,
    is_match: impl Fn(&RustSource, usize) -> bool,
) -> Vec<String> {
    if file.extension() != "rs" || !keywords.iter().any(|keyword| file.text.contains(keyword)) {
        return Vec::new();
    }
    let source = file.rust();
    let matches = (0..source.tokens.len()).filter(|index| is_match(source, *index));
    let mut violations: Vec<_> =
        matches.map(|index| file.violation(source.tokens[index].line, problem)).collect();
    violations.dedup();
    violations
}

fn check_engines(file: &SourceFile) -> Vec<String> {
    if file.is_under("crates/replica") {
        return Vec::new();
    }
    let problem = "only replica may use openraft and RocksDB";
    find_tokens(file, &ENGINES, problem, |source, index| is_engine(&source.tokens[index].text))
}

fn check_protobuf(file: &SourceFile) -> Vec<String> {
    let is_api = API_MODULES.iter().any(|module| file.has_parent(module) || file.stem() == *module)
        || file.stem().starts_with("convert");
    if is_api || file.is_test() || !SERVERS.iter().any(|server| file.is_under(server)) {
        return Vec::new();
    }
    let problem = "only api, service and convert modules may use protobuf types";
    find_tokens(file, &["_proto"], problem, |source, index| {
        ["tercet_proto", "redpacket_proto"].contains(&source.tokens[index].text.as_str())
            && !SHARED_PROTO_MODULES.iter().any(|module| source.matches(index + 2, &[module]))
    })
}

fn check_imports(file: &SourceFile) -> Vec<String> {
    [CORE_LAYERS, SERVICE_LAYERS, APP_LAYERS]
        .iter()
        .flat_map(|layers| upward_imports(file, layers))
        .collect()
}

fn upward_imports(file: &SourceFile, layers: &Layers) -> Vec<String> {
    let Some(rest) = file.path.strip_prefix(layers.folder) else { return Vec::new() };
    let module = rest.split(['/', '.']).next().unwrap_or_default();
    if ["lib", "mod", "tests", "test_node"].contains(&module) || file.is_test() {
        return Vec::new();
    }
    let Some(own) = layers.modules.iter().position(|layer| layer.contains(&module)) else {
        return vec![file.violation(1, "add this module to a layer")];
    };
    let above = layers.modules[own + 1..].concat();
    find_tokens(
        file,
        &["crate"],
        "a module may import only from those below it",
        |source, index| {
            source.matches(index, layers.path)
                && above.iter().any(|module| source.matches(index + layers.path.len(), &[module]))
                && !(0..index).any(|earlier| source.matches(earlier, &["mod", "tests", "{"]))
        },
    )
}

/// A call of a method needs no import. So if a higher layer of the queue's state machine added
/// methods to a type of a lower one, that layer could call upwards unnoticed.
fn check_inherent_impls(file: &SourceFile) -> Vec<String> {
    let Some(rest) = file.path.strip_prefix(CORE_LAYERS.folder) else { return Vec::new() };
    let own_module = rest.split(['/', '.']).next().unwrap_or_default();
    let own_layer = CORE_LAYERS.modules.iter().find(|layer| layer.contains(&own_module));

    let problem = "the methods of a type belong in the layer that defines it";
    find_tokens(file, &["impl"], problem, |source, index| {
        let Some(path) = inherent_impl_type(source, index) else { return false };
        let module = match path.as_slice() {
            ["crate", "::", module, ..] => Some(*module),
            [name, ..] => imported_from(source, name),
            [] => None,
        };
        module.is_some_and(|module| own_layer.is_none_or(|layer| !layer.contains(&module)))
    })
}

/// The tokens of the type, if an `impl` block without a trait begins at `index`.
fn inherent_impl_type(source: &RustSource, index: usize) -> Option<Vec<&str>> {
    // Within a line, `impl` is the type of a parameter or of a result.
    let begins_line = index == 0 || source.tokens[index - 1].line < source.tokens[index].line;
    if !begins_line || !source.matches(index, &["impl"]) {
        return None;
    }

    let texts = source.tokens[index + 1..].iter().map(|token| token.text.as_str());
    let mut header = Vec::new();
    let mut open_angles = 0;
    for text in texts.take_while(|text| *text != "{") {
        match text {
            "<" => open_angles += 1,
            ">" => open_angles -= 1,
            _ if open_angles == 0 => header.push(text),
            _ => {}
        }
    }
    if header.contains(&"for") { None } else { Some(header) }
}

/// What follows `use crate::` in the import of `name`.
fn imported_from<'a>(source: &'a RustSource, name: &str) -> Option<&'a str> {
    let starts = 0..source.tokens.len();
    let mut imports = starts.filter(|index| source.matches(*index, &["use", "crate", "::"]));
    let import = imports.find(|index| {
        let mut tokens = source.tokens[*index..].iter().take_while(|token| token.text != ";");
        tokens.any(|token| token.text == name)
    })?;
    Some(&source.tokens[import + 3].text)
}

/// The root of the crate exports types of all layers, so an import from there could come from
/// above.
fn check_root_imports(file: &SourceFile) -> Vec<String> {
    if !file.path.starts_with(CORE_LAYERS.folder) || file.is_test() {
        return Vec::new();
    }

    let modules = CORE_LAYERS.modules.concat();
    find_tokens(file, &["crate"], "import this from its module", |source, index| {
        source.matches(index, CORE_LAYERS.path)
            && !modules.iter().any(|module| source.matches(index + 2, &[module]))
            && !(0..index).any(|earlier| source.matches(earlier, &["mod", "tests", "{"]))
    })
}

fn check_wall_clock(file: &SourceFile) -> Vec<String> {
    let is_client = CLIENT_DIRECTORIES.iter().any(|directory| file.is_under(directory));
    if is_client || file.is_test() || file.path == CLOCK_FILE {
        return Vec::new();
    }
    // `UNIX_EPOCH` alone only converts a given timestamp. Together with `elapsed` it reads the
    // clock.
    let has_elapsed = || file.rust().tokens.iter().any(|token| token.text == "elapsed");
    let problem = format!("only {CLOCK_FILE} may read the wall clock");
    find_tokens(file, &["SystemTime", "UNIX_EPOCH"], &problem, |source, index| {
        source.matches(index, &["SystemTime"])
            || (source.matches(index, &["UNIX_EPOCH"]) && has_elapsed())
    })
}

/// A task that tokio starts directly would outlive its simulated process.
fn check_tasks(file: &SourceFile) -> Vec<String> {
    let is_simulated = SIMULATED_DIRECTORIES.iter().any(|directory| file.is_under(directory));
    if !is_simulated || file.is_test() || file.has_parent("simulation") {
        return Vec::new();
    }
    find_tokens(file, &["tokio::spawn"], "use tercet_runtime::spawn", |source, index| {
        source.matches(index, &["tokio", "::", "spawn"])
            && !(0..index).any(|earlier| source.matches(earlier, &["mod", "tests", "{"]))
    })
}

/// Forbids reading `CARGO_MANIFEST_DIR` at compile time. Several checkouts can share a target
/// directory, so that path may belong to another checkout.
fn check_build_path(file: &SourceFile) -> Vec<String> {
    let problem = "read CARGO_MANIFEST_DIR at run time";
    find_tokens(file, &["CARGO_MANIFEST_DIR"], problem, |source, index| {
        source.matches(index, &["env", "!", "(", "\"CARGO_MANIFEST_DIR\""])
    })
}

#[test]
fn files_use_only_what_their_layer_allows() {
    let rules = [
        check_engines,
        check_protobuf,
        check_imports,
        check_inherent_impls,
        check_root_imports,
        check_wall_clock,
        check_tasks,
        check_build_path,
    ];
    let files = files();
    let violations = files.iter().flat_map(|file| rules.iter().flat_map(move |rule| rule(file)));
    assert_no_violations(&violations.collect::<Vec<_>>());
}

/// Each case is a path, a text, and the lines with a violation.
#[track_caller]
fn assert_lines(rule: fn(&SourceFile) -> Vec<String>, cases: &[(&str, &str, &[usize])]) {
    for (path, text, expected) in cases {
        let violations = rule(&SourceFile::new(path, text));
        let line = |violation: &String| violation.split(':').nth(1)?.parse().ok();
        let lines: Vec<usize> = violations.iter().filter_map(line).collect();
        assert_eq!(lines, *expected, "{path}: {text}");
    }
}

#[test]
fn detects_an_engine_outside_replica() {
    let main = "queue-server/src/main.rs";
    assert_lines(
        check_engines,
        &[
            ("crates/replica/src/log/rocks.rs", "use rocksdb::DB;", &[]),
            (main, "//! Not rocksdb.\nuse replica::Node;\nconst A: &str = \"rocksdb\";", &[]),
            (main, "fn a() {\n    openraft::run();\n}", &[2]),
            (main, "select! { _ = openraft_rt_tokio::run() => {} }", &[1]),
            ("tests/store.rs", "use replica::rocksdb;", &[1]),
        ],
    );
}

#[test]
fn detects_protobuf_outside_the_api_modules() {
    let (node, import) = ("queue-server/src/node.rs", "use tercet_proto::queue::v1::Queue;");
    assert_lines(
        check_protobuf,
        &[
            ("queue-server/src/api/grpc/send.rs", import, &[]),
            ("queue-server/src/api.rs", import, &[]),
            ("redpacket-app/src/packet/convert_claim.rs", import, &[]),
            ("queue-client/src/lib.rs", import, &[]),
            (
                node,
                "use tercet_proto::A;\nuse tercet_proto as wire;\nfn a(b: ::tercet_proto::B) {}",
                &[1, 2, 3],
            ),
            (node, "use ::tercet_proto::A;\nfn a() { b(::tercet_proto::A) }", &[1, 2]),
            (node, "use tercet_proto::traces::run;\nuse tercet_proto::limits::A;", &[2]),
            ("redpacket-app/src/main.rs", "m! { tercet_proto::A }", &[1]),
            (
                "redpacket-app/src/main.rs",
                "use tercet_proto::traces;\nuse tercet_proto::{A, traces};",
                &[2],
            ),
        ],
    );
}

#[test]
fn detects_a_task_that_the_simulation_cannot_end() {
    let text = "fn a() { tokio::spawn(b) }\nmod tests {\nfn c() { tokio::spawn(d) } }";
    assert_lines(
        check_tasks,
        &[("queue-server/src/a.rs", text, &[1]), ("bench/src/a.rs", text, &[])],
    );
}

#[test]
fn detects_an_import_from_above() {
    let text = "use crate::model::ids::QueueId;\npub(crate) use crate::commands::Command;";
    assert_lines(
        check_imports,
        &[
            ("queue-server/core/src/model/a.rs", text, &[2]),
            ("queue-server/core/src/parts/a.rs", text, &[2]),
            ("queue-server/core/src/machine/apply.rs", text, &[]),
            ("queue-server/core/src/unknown.rs", text, &[1]),
            ("queue-server/src/service/parts/a.rs", "use crate::service::state::A;", &[1]),
        ],
    );
}

#[test]
fn detects_methods_outside_the_layer_of_their_type() {
    let topic = "queue-server/core/src/topic/a.rs";
    let text = "use crate::queue::state::{Queue, Usage};\n\
                impl Queue {}\n\
                impl<'a> crate::shard::View<'a> {}\n\
                impl Display for Queue {}\n\
                impl<T: Into<Usage>> Own<T> {}\n\
                fn a() -> impl Usage {}";
    assert_lines(
        check_inherent_impls,
        &[
            (topic, text, &[2, 3]),
            (topic, "use crate::topic::state::Topics;\nimpl Topics {}", &[]),
            ("queue-server/core/src/queue/a.rs", text, &[3]),
            ("queue-server/src/a.rs", text, &[]),
        ],
    );
}

#[test]
fn detects_an_import_from_the_root() {
    let text = "use crate::model::ids::QueueId;\nuse crate::QueueMachine;";
    assert_lines(check_root_imports, &[("queue-server/core/src/queue/a.rs", text, &[2])]);
}

/// A node cannot run a forwarded call that is not in the list.
#[test]
fn each_leader_call_is_listed() {
    let files = files();
    let table = files.iter().filter(|file| file.is_under("queue-server/src/service/calls/table"));
    let text: String = table.map(|file| file.text.as_str()).collect();
    let calls = text.split("impl LeaderCall for ").skip(1).filter_map(|it| it.split(' ').next());
    let missing = calls.filter(|call| {
        let mut entries = ["at_leader", "redirectable", "forwarded"]
            .map(|method| format!("{method}::<{call}>()"))
            .to_vec();
        if let Some(inner) = call.strip_prefix("WithAuthor<") {
            entries.push(format!("at_leader_with_author::<{inner}()"));
        }
        !entries.iter().any(|entry| text.contains(entry))
    });
    assert_no_violations(
        &missing.map(|call| format!("register_calls lacks {call}")).collect::<Vec<_>>(),
    );
}

#[test]
fn detects_the_wall_clock_in_a_server() {
    let source_text =
        "use std::time::Instant;\nfn a(b: SystemTime) {\n    UNIX_EPOCH.elapsed();\n}";
    assert_lines(
        check_wall_clock,
        &[
            (CLOCK_FILE, source_text, &[]),
            ("cluster/cli/src/demo.rs", source_text, &[]),
            ("tests/src/local.rs", source_text, &[]),
            ("crates/replica/src/shard/proposer.rs", source_text, &[2, 3]),
            ("queue-server/src/api/sqs/sns.rs", "fn a() { format(UNIX_EPOCH + b) }", &[]),
        ],
    );
}

#[test]
fn detects_a_path_from_compile_time() {
    assert_lines(
        check_build_path,
        &[
            ("a.rs", "fn a() {\n    Path::new(env!(\"CARGO_MANIFEST_DIR\"));\n}", &[2]),
            ("a.rs", "fn a() { var_os(\"CARGO_MANIFEST_DIR\"); env!(\"CARGO_PKG_NAME\"); }", &[]),
        ],
    );
}
