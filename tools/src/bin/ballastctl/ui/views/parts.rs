//! The pieces that several views have.

use ballast_api::v1;
use ballast_block::show::{show_seconds, show_size};
use ballast_tools::table::printable;
use ballast_tools::time::show_time;
use maud::{Markup, html};

use crate::commands::status::ReasonLine;
use crate::commands::volume;
use crate::output::percent;
use crate::ui::actions::Action;
use crate::ui::kept::Answer;
use crate::ui::query::link;
use crate::ui::watch::{Seen, Survey};

/// A word of the cluster's with a sign, so that colour only repeats them.
pub fn badge(word: &str) -> Markup {
    let (tone, sign) = match word {
        "ok" | "up" | "in sync" | "done" | "stored" | "may stop" => ("good", "✓"),
        "degraded" | "behind" | "slow" | "blocked" | "suspect" | "archived" | "doubted"
        | "must stay up" | "is needed" | "not known" | "open" => ("warn", "▲"),
        "unavailable" | "inaccessible" | "data-loss" | "down" | "failed" | "lost" | "failing"
        | "damaged" | "incomplete" | "no answer" | "no worker" => ("bad", "✕"),
        _ => ("plain", "●"),
    };
    html! { span.badge.(tone) { span aria-hidden="true" { (sign) } (word) } }
}

/// Text that a user has written, without marks that would hide or turn what follows.
pub fn text(text: &str) -> Markup {
    html! { (printable(text)) }
}

/// A message of the cluster's, with its commands set as code.
pub fn prose(message: &str) -> Markup {
    if !message.matches('`').count().is_multiple_of(2) {
        return text(message);
    }
    html! {
        @for (nth, part) in message.split('`').enumerate() {
            @if nth % 2 == 1 { code { (text(part)) } } @else { (text(part)) }
        }
    }
}

pub fn or_dash(value: Option<String>) -> Markup {
    value.map_or(html! { span.faint.none { "–" } }, |words| text(&words))
}

pub fn ago(seen: &Seen, at_ms: u64) -> Markup {
    let age = match seen.at_ms.saturating_sub(at_ms) / 1000 {
        ..3 => "just now".to_owned(),
        seconds => show_seconds(seconds) + " ago",
    };
    html! { span.time title=(show_time(at_ms)) { (age) } }
}

/// With a comma between thousands.
pub fn count(number: u64) -> String {
    match number {
        ..1000 => number.to_string(),
        _ => format!("{},{:03}", count(number / 1000), number % 1000),
    }
}

pub fn fill(label: &str, used: u64, capacity: u64) -> Markup {
    html! {
        meter aria-label=(label) value=(used) max=(capacity.max(1)) {}
        span.faint {
            (show_size(used)) " used of " (show_size(capacity)) " (" (percent(used, capacity)) ")"
        }
    }
}

/// On a narrow screen each row becomes a block, with these headers as its labels.
pub fn table<const N: usize>(headers: [&str; N], rows: &[[Markup; N]]) -> Markup {
    html! {
        table {
            thead { tr { @for header in headers { th scope="col" { (header) } } } }
            (body(headers, rows))
        }
    }
}

pub fn body<const N: usize>(headers: [&str; N], rows: &[[Markup; N]]) -> Markup {
    html! {
        tbody {
            @for row in rows {
                tr {
                    @for (header, cell) in headers.iter().zip(row) {
                        td data-label=(header) { div { (cell) } }
                    }
                }
            }
        }
    }
}

/// Says what a list that shows at most `shown` of `all` leaves out, and where that is.
pub fn more(all: usize, shown: usize, command: &str) -> Markup {
    html! {
        @if all > shown {
            p.faint {
                "And " (count((all - shown) as u64)) " more: " code { "ballastctl " (command) }
            }
        }
    }
}

pub fn card(id: &str, title: &str, content: Markup) -> Markup {
    html! { section.card id=(id) { h2 { (title) } (content) } }
}

pub fn nothing(text: &str) -> Markup {
    html! { p.faint { (prose(text)) } }
}

/// The view of an answer, or why there is none.
pub fn answered<T>(answer: &Answer<T>, view: impl FnOnce(&T) -> Markup) -> Markup {
    match answer {
        Some(Ok(answer)) => view(answer),
        Some(Err(why)) => html! { p.notice.warn { (prose(why)) } },
        None => nothing("Asking the cluster…"),
    }
}

/// Links to those of these actions that the caller may do. `name` is for those who can't see
/// which row they are in.
pub fn actions(survey: &Survey, keys: &[&str], (id, name): (&str, &str)) -> Markup {
    let allowed = Vec::from_iter(keys.iter().filter_map(|key| Action::allowed(survey, key)));
    html! {
        @if !allowed.is_empty() {
            div.actions {
                @for Action { key, label, .. } in allowed {
                    @let spoken = (!name.is_empty()).then(|| format!("{label}: {name}"));
                    @let href = link("action", &[("do", key), ("of", id)]);
                    a.button.danger[*key == "delete"] href=(href) aria-label=[spoken] { (label) }
                }
            }
        }
    }
}

pub fn volume_link(name_or_id: &str, name: &str) -> Markup {
    html! { a href=(link("volume", &[("id", name_or_id)])) { (text(name)) } }
}

/// The worst that the cluster says of a volume.
pub fn health_of(volume: &v1::Volume) -> &'static str {
    volume::text::shown_health(volume)
}

/// Causes with their remedies.
pub fn reasons(seen: &Seen, lines: &[ReasonLine]) -> Markup {
    let volume = |line: &ReasonLine| seen.survey.volume(&line.reason.object);
    html! {
        ul.reasons {
            @for line @ ReasonLine { reason, more } in lines {
                li {
                    div.line {
                        (badge(match reason.severity() {
                            v1::ClusterHealth::Ok => "note",
                            severity => severity.name(),
                        }))
                        strong { (reason.code) }
                        @match volume(line) {
                            Some(volume) => (volume_link(&volume.id, &volume.name)),
                            None => span { (text(&reason.object)) },
                        }
                        @if *more > 0 { span { "and " (count(*more as u64)) " more" } }
                        @if reason.since_ms > 0 {
                            span.faint { "first seen " (ago(seen, reason.since_ms)) }
                        }
                    }
                    p { (prose(&reason.message)) }
                }
            }
        }
    }
}
