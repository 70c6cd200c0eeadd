//! Reports checks that a test skips because this machine cannot run them.
//!
//! Test runners hide the output of a test that passes. So each skipped check is also appended to a
//! file, which the script `tests/run` prints at its end.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;

/// The environment variable with the path of the file that lists the skipped checks.
const LIST_VARIABLE: &str = "SKIPPED_CHECKS_FILE";

/// Reports that the current test skips a check.
pub fn report_skip(reason: &str) {
    eprintln!("skipped: {reason}");
    if let Some(list) = std::env::var_os(LIST_VARIABLE) {
        append(Path::new(&list), reason);
    }
}

fn append(list: &Path, reason: &str) {
    // The test harness names each thread after its test.
    let thread = std::thread::current();
    let line = format!("{}: {}\n", thread.name().unwrap_or("a test"), reason.trim());
    let mut file = File::options().create(true).append(true).open(list).expect("open the list");
    // The line is appended in one write, so that the lines of parallel tests do not interleave.
    file.write_all(line.as_bytes()).expect("append to the list");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_skip_is_a_line_in_the_list_of_the_run_script() {
        let list = tempfile::NamedTempFile::new().expect("create a temporary file");
        append(list.path(), "no root\n");
        append(list.path(), "no linter");
        let text = std::fs::read_to_string(list.path()).expect("read the list");
        let reasons: Vec<_> = text.lines().filter_map(|line| line.rsplit(": ").next()).collect();
        assert_eq!(reasons, ["no root", "no linter"]);
        assert!(crate::repository::read("tests/run").contains(&format!("export {LIST_VARIABLE}")));
    }
}
