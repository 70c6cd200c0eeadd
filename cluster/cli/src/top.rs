//! `tercet cluster top`: health, nodes and queues on a page that is updated until the operator
//! quits.

use std::cmp::Reverse;
use std::io::IsTerminal as _;
use std::time::Duration;

use clap::ValueEnum;
use ratatui::Frame;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEvent, KeyModifiers};
use ratatui::layout::{Constraint, Layout};
use ratatui::style::Stylize as _;
use ratatui::widgets::{Paragraph, Row, Table};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

use crate::error::Error;
use crate::interrupt::interrupts;
use crate::output::{Output, Record, out};
use crate::status::ClusterView;
use crate::target::{CommonOptions, PolledCluster};
use crate::units;

/// Time over which `--once` measures rates.
const ONCE_INTERVAL: Duration = Duration::from_secs(1);
/// The page shows at most this many lines of health, reasons and warnings.
const MAX_SUMMARY_LINES: usize = 6;
/// Key events that may wait for the page.
const MAX_PENDING_KEY_EVENTS: usize = 64;

/// Arguments of `tercet cluster top`.
#[derive(Debug, clap::Args)]
pub(crate) struct TopOptions {
    /// Time between two updates.
    #[arg(long, default_value = "2s", value_name = "DURATION", value_parser = units::duration)]
    interval: Duration,
    /// Order of the queues.
    #[arg(long, value_enum, default_value_t)]
    sort: Sort,
    /// Only queues with this text in their names.
    #[arg(long, default_value = "", hide_default_value = true)]
    filter: String,
    /// Print one page with the rates of a second, and exit.
    #[arg(long)]
    once: bool,
}

/// Order of the queues, largest first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum Sort {
    /// Age of the oldest message.
    #[default]
    Age,
    /// Messages sent per second.
    In,
    /// Messages acknowledged per second.
    Out,
    /// Messages that can be received.
    Visible,
    /// Dead letters.
    Dead,
    /// Name.
    Name,
}

impl Sort {
    /// The numeric field to sort by. For `Name` no such field exists, so the queues keep their
    /// initial order, which is by name.
    const fn field(self) -> &'static str {
        match self {
            Self::Age => "oldest_ms",
            Self::In => "in_per_s",
            Self::Out => "out_per_s",
            Self::Visible => "visible",
            Self::Dead => "dead_lettered",
            Self::Name => "name",
        }
    }
}

/// What the operator chose to see.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Page {
    sort: Sort,
    filter: String,
    /// Whether keys currently edit the filter.
    is_typing: bool,
    /// Number of queues above the first visible one.
    scroll: usize,
}

impl Page {
    /// Handles a key. Returns `false` if the key quits.
    fn handle_key(&mut self, key: KeyEvent) -> bool {
        let has_control_key = key.modifiers.contains(KeyModifiers::CONTROL);
        match key.code {
            KeyCode::Char('c') if has_control_key => return false,
            KeyCode::Char(letter) if self.is_typing => self.filter.push(letter),
            KeyCode::Backspace if self.is_typing => drop(self.filter.pop()),
            KeyCode::Enter => self.is_typing = false,
            KeyCode::Esc => (self.is_typing, self.filter) = (false, String::new()),
            KeyCode::Char('q') => return false,
            KeyCode::Char('/') => self.is_typing = true,
            KeyCode::Char('j') | KeyCode::Down => self.scroll += 1,
            KeyCode::Char('k') | KeyCode::Up => self.scroll = self.scroll.saturating_sub(1),
            KeyCode::Char('a') => self.sort = Sort::Age,
            KeyCode::Char('i') => self.sort = Sort::In,
            KeyCode::Char('o') => self.sort = Sort::Out,
            KeyCode::Char('v') => self.sort = Sort::Visible,
            KeyCode::Char('d') => self.sort = Sort::Dead,
            KeyCode::Char('n') => self.sort = Sort::Name,
            _ => {}
        }
        true
    }

    /// The queues that pass the filter, in order.
    fn queues(&self, view: &ClusterView, before: Option<&ClusterView>) -> Vec<Record> {
        let mut queues = view.queue_records(before);
        queues.retain(|queue| queue.text("queue").contains(&self.filter));
        // The sort is stable: queues with equal values stay in the order of their names.
        queues.sort_by_key(|queue| Reverse(queue.number(self.sort.field())));
        queues
    }

    fn footer(&self) -> String {
        if self.is_typing {
            return format!("filter: {}_   Enter: keep it   Esc: clear it", self.filter);
        }
        "sort by: a age  i in  o out  v visible  d dead  n name   / filter   j k scroll   q quit"
            .to_owned()
    }

    fn draw(&self, frame: &mut Frame, view: &ClusterView, before: Option<&ClusterView>) {
        let summary = view.summary().join("\n");
        let summary = anstream::adapter::strip_str(&summary).to_string();
        let summary: Vec<&str> = summary.lines().take(MAX_SUMMARY_LINES).collect();
        let (nodes, queues) = (view.node_records(before), self.queues(view, before));
        let height = |lines: usize| Constraint::Length(u16::try_from(lines).unwrap_or(u16::MAX));
        let areas = Layout::vertical([
            height(summary.len() + 1),
            height(nodes.len() + 2),
            Constraint::Min(0),
            height(1),
        ]);
        let [summary_area, nodes_area, queues_area, footer] = areas.areas(frame.area());
        let scroll = self.scroll.min(queues.len().saturating_sub(1));
        frame.render_widget(Paragraph::new(summary.join("\n")), summary_area);
        frame.render_widget(table(&nodes), nodes_area);
        frame.render_widget(table(queues.get(scroll..).unwrap_or_default()), queues_area);
        frame.render_widget(Paragraph::new(self.footer()).dim(), footer);
    }
}

fn table(records: &[Record]) -> Table<'static> {
    let rows: Vec<Vec<(String, String)>> =
        records.iter().map(|record| record.cells().collect()).collect();
    let headers: Vec<String> =
        rows.first().into_iter().flatten().map(|(header, _)| header.clone()).collect();
    let widths = headers.iter().enumerate().map(|(column, header)| {
        let cells = rows.iter().filter_map(|row| row.get(column));
        let width = cells.map(|(_, text)| text.chars().count()).max().unwrap_or_default();
        Constraint::Length(u16::try_from(width.max(header.len())).unwrap_or(u16::MAX))
    });
    let widths: Vec<Constraint> = widths.collect();
    let rows = rows.into_iter().map(|row| Row::new(row.into_iter().map(|(_, text)| text)));
    Table::new(rows, widths).column_spacing(2).header(Row::new(headers).bold())
}

/// Shows the page until the operator quits. Without a terminal it is printed once.
pub(crate) async fn top(options: &CommonOptions, top: TopOptions) -> Result<bool, Error> {
    let mut page = Page { sort: top.sort, filter: top.filter, ..Page::default() };
    let mut cluster = PolledCluster::new(&options.cluster).await?;
    let mut view = ClusterView::fetch(cluster.nodes().await).await;
    if top.once || !std::io::stdout().is_terminal() {
        sleep(ONCE_INTERVAL).await;
        let now = ClusterView::fetch(cluster.nodes().await).await;
        print(options.output, &page, &now, &view);
        return Ok(true);
    }
    let mut interrupts = interrupts()?;
    let mut before = None;
    let mut events = spawn_event_reader();
    let mut terminal = ratatui::init();
    let result = loop {
        if let Err(source) = terminal.draw(|frame| page.draw(frame, &view, before.as_ref())) {
            break Err(Error::Io { what: "terminal".to_owned(), source });
        }
        let next_update = Instant::now() + top.interval;
        let should_update = loop {
            tokio::select! {
                event = events.recv() => match event {
                    Some(Event::Key(key)) if !page.handle_key(key) => break false,
                    Some(_) => if terminal.draw(|frame| page.draw(frame, &view, before.as_ref())).is_err() {
                        break false;
                    },
                    None => break false,
                },
                _ = interrupts.recv() => break false,
                () = sleep_until(next_update) => break true,
            }
        };
        if !should_update {
            break Ok(true);
        }
        let now = ClusterView::fetch(cluster.nodes().await).await;
        before = Some(std::mem::replace(&mut view, now));
    };
    ratatui::restore();
    result
}

fn print(output: Output, page: &Page, view: &ClusterView, before: &ClusterView) {
    let queues = page.queues(view, Some(before));
    if output == Output::Json {
        output.list(&queues);
        return;
    }
    let nodes = output.table(&view.node_records(Some(before)));
    out(&format!("{}\n\n{nodes}\n\n{}", view.summary().join("\n"), output.table(&queues)));
}

/// Events of the terminal, read by a thread of their own because reading blocks.
fn spawn_event_reader() -> mpsc::Receiver<Event> {
    let (sender, events) = mpsc::channel(MAX_PENDING_KEY_EVENTS);
    std::thread::spawn(move || {
        while let Ok(event) = event::read() {
            if sender.blocking_send(event).is_err() {
                return;
            }
        }
    });
    events
}

#[cfg(test)]
mod tests {
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;

    use super::*;
    use crate::status::tests::cluster;

    fn press(keys: &str) -> (Page, bool) {
        let mut page = Page::default();
        let is_open = keys.chars().fold(true, |_, letter| {
            let code = match letter {
                '\n' => KeyCode::Enter,
                '\u{1b}' => KeyCode::Esc,
                '\u{7f}' => KeyCode::Backspace,
                letter => KeyCode::Char(letter),
            };
            page.handle_key(KeyEvent::new(code, KeyModifiers::NONE))
        });
        (page, is_open)
    }

    #[test]
    fn keys_sort_filter_scroll_and_quit() {
        let page = |sort, filter: &str, is_typing, scroll| Page {
            sort,
            filter: filter.to_owned(),
            is_typing,
            scroll,
        };
        for (keys, expected, is_open) in [
            ("i", page(Sort::In, "", false, 0), true),
            ("jjk", page(Sort::Age, "", false, 1), true),
            ("/vip", page(Sort::Age, "vip", true, 0), true),
            ("/vip\u{7f}\nv", page(Sort::Visible, "vi", false, 0), true),
            ("/q", page(Sort::Age, "q", true, 0), true),
            ("/q\u{1b}", page(Sort::Age, "", false, 0), true),
            ("/x\nq", page(Sort::Age, "x", false, 0), false),
        ] {
            assert_eq!(press(keys), (expected, is_open), "{keys:?}");
        }
    }

    #[test]
    fn the_page_fits_any_terminal_and_shows_nodes_and_queues() {
        for (columns, lines) in [(120, 20), (40, 6), (1, 1)] {
            let mut terminal =
                Terminal::new(TestBackend::new(columns, lines)).expect("a terminal in memory");
            let view = cluster(100, 50);
            let (page, _) = press("/ord\n");
            terminal.draw(|frame| page.draw(frame, &view, None)).expect("it is drawn");
            let screen = terminal.backend().to_string();
            if columns == 120 {
                assert!(screen.contains("node 3 is down") && screen.contains("orders"), "{screen}");
                assert!(!screen.contains("\"dead"), "the filter hides it: {screen}");
            }
        }
    }
}
