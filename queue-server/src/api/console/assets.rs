//! Serves the console's static files. They are in `queue-server/web` and are compiled into the
//! binary.

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
const SVG: &str = "image/svg+xml";

const PAGE: &str = include_str!("../../../web/console.html");

macro_rules! embed_files {
    ($($content_type:ident $name:literal),* $(,)?) => {
        /// The name, the content type and the content of each file.
        const FILES: &[(&str, &str, &str)] =
            &[$(($name, $content_type, include_str!(concat!("../../../web/", $name)))),*];
    };
}

embed_files! {
    CSS "console.css", CSS "components.css", SVG "icon.svg",
    SCRIPT "main.js", SCRIPT "api.js", SCRIPT "format.js", SCRIPT "components.js",
    SCRIPT "forms.js", SCRIPT "table.js", SCRIPT "cluster.js", SCRIPT "diagram.js",
    SCRIPT "queues.js", SCRIPT "queue.js", SCRIPT "queue-dialogs.js", SCRIPT "messages.js",
    SCRIPT "message.js", SCRIPT "topics.js", SCRIPT "keys.js", SCRIPT "audit.js",
    SCRIPT "sign-in.js", SCRIPT "quotas.js", SCRIPT "attention.js", SCRIPT "graphs.js",
    SCRIPT "inspection.js", SCRIPT "settings.js", SCRIPT "message-dialogs.js", SCRIPT "sso.js",
    SCRIPT "vendor/preact.js", SCRIPT "vendor/uplot.js", CSS "vendor/uplot.css",
}

pub(super) fn page() -> Response {
    ([(header::CONTENT_TYPE, HTML)], PAGE).into_response()
}

pub(super) fn file(name: &str) -> Response {
    match FILES.iter().find(|(file_name, _, _)| *file_name == name) {
        Some((_, content_type, text)) => {
            ([(header::CONTENT_TYPE, *content_type)], *text).into_response()
        }
        None => StatusCode::NOT_FOUND.into_response(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every part of `text` that lies between `from` and the next `to`.
    fn between<'a>(text: &'a str, from: &str, to: &str) -> Vec<&'a str> {
        text.split(from)
            .skip(1)
            .filter_map(|rest| rest.split_once(to))
            .map(|(inner, _)| inner)
            .collect()
    }

    #[test]
    fn every_referenced_file_exists_and_every_file_is_referenced() {
        let mut referenced: Vec<&str> = between(PAGE, "\"/console/", "\"");
        for (_, _, text) in FILES {
            referenced.extend(between(text, "from \"./", "\""));
        }
        for name in &referenced {
            assert!(
                FILES.iter().any(|(file_name, _, _)| file_name == name),
                "{name} is not in the binary"
            );
        }
        for (file_name, _, _) in FILES {
            assert!(referenced.contains(file_name), "{file_name} is not referenced");
        }
    }

    #[test]
    fn the_page_has_no_inline_code_and_no_external_resource() {
        let own_files = FILES.iter().filter(|(name, _, _)| !name.starts_with("vendor/"));
        for text in std::iter::once(PAGE).chain(own_files.map(|(_, _, text)| *text)) {
            for forbidden in
                ["<script>", "<style", " style=", " onclick=", "innerHTML", "eval(", "https://"]
            {
                assert!(
                    !text.contains(forbidden),
                    "{forbidden} in {}",
                    text.lines().next().unwrap_or_default()
                );
            }
        }
    }
}
