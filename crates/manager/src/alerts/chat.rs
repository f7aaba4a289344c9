//! The text of the formats that people read, shortened to fit the receiver.

use shoal_types::object::{AlertFormat, Notice};

use super::{announce, notifier::CRITICAL};

const MAX_LISTED: usize = 20;
/// A text of this many bytes has room for its title and the start of one problem.
pub(super) const MIN_BYTES: usize = 400;
/// The room for the line that counts the omitted problems.
const FOOTER_BYTES: usize = 40;

/// Returns the size limit of the text, or `None` if the format has no text.
pub(super) fn max_bytes(format: AlertFormat) -> Option<usize> {
    match format {
        // Discord accepts 2,000 characters, including the markers of the code block.
        AlertFormat::Discord => Some(1990),
        // Slack splits messages at 4,000 characters, and ntfy accepts less than 4,096 bytes.
        AlertFormat::Slack | AlertFormat::Text => Some(3900),
        // Teams accepts 28 KB, including the card's JSON.
        AlertFormat::Teams => Some(8000),
        AlertFormat::Json | AlertFormat::Alertmanager | AlertFormat::Heartbeat => None,
    }
}

/// Lists as many notices as fit in `limit` bytes, the most urgent first, and counts the others.
pub(super) fn text(name: &str, format: AlertFormat, notices: &[Notice], limit: usize) -> String {
    let mut notices: Vec<&Notice> = notices.iter().collect();
    notices.sort_by_key(|notice| (notice.ended.is_some(), notice.severity != CRITICAL));

    let firing = notices.partition_point(|notice| notice.ended.is_none());
    let deployments = notices
        .iter()
        .filter(|own| own.kind == announce::KIND)
        .count();
    let counts = [
        (firing, "firing"),
        (notices.len() - firing - deployments, "resolved"),
        (
            deployments,
            if deployments == 1 {
                "deployment"
            } else {
                "deployments"
            },
        ),
    ];
    let counts = counts.iter().filter(|(count, _)| *count > 0);
    let counts: Vec<_> = counts.map(|(n, word)| format!("{n} {word}")).collect();
    let title = format!("Shoal alert {name}: {}", counts.join(", "));

    let mut room = limit.saturating_sub(title.len() + FOOTER_BYTES);
    let mut lines = Vec::new();
    for notice in notices.iter().take(MAX_LISTED) {
        let mut entry = escape(format, describe(notice));
        if entry.len() >= room {
            if lines.is_empty() {
                entry.truncate(entry.floor_char_boundary(room.saturating_sub(4)));
                lines.push(entry + "...");
            }
            break;
        }
        room -= entry.len() + 1;
        lines.push(entry);
    }

    if let rest @ 1.. = notices.len() - lines.len() {
        lines.push(format!("and {rest} more: see shoal status"));
    }
    lines.insert(0, title);
    lines.join("\n")
}

fn describe(notice: &Notice) -> String {
    if notice.kind == announce::KIND {
        return format!("[{}] {}: {}", notice.severity, notice.stack, notice.message);
    }
    let tag = notice.ended.map_or(&*notice.severity, |_| "resolved");
    let line = format!("[{tag}] {}: {}", notice.object, notice.message);
    if notice.ended.is_some() || notice.command.is_empty() {
        return line;
    }
    format!("{line}\n    {}", notice.command)
}

fn escape(format: AlertFormat, text: String) -> String {
    match format {
        // Slack reads `<...>` as a link or a mention.
        AlertFormat::Slack => text
            .replace('&', "&amp;")
            .replace('<', "&lt;")
            .replace('>', "&gt;"),
        // Backticks could end the code block.
        AlertFormat::Discord => text.replace('`', "'"),
        _ => text,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn text_fits_its_limit_and_starts_with_a_critical_problem(
            message in "[a<é😀]{0,500}",
            count in 1..400_usize,
            limit in MIN_BYTES..4000,
        ) {
            let mut notices = vec![Notice { message, ..Notice::default() }; count];
            CRITICAL.clone_into(&mut notices[count - 1].severity);

            let text = text(&"n".repeat(64), AlertFormat::Slack, &notices, limit);
            prop_assert!(text.len() <= limit);
            prop_assert!(text.contains("firing\n[critical]"));
            let rest = count - text.matches("\n[").count();
            let footer = format!("\nand {rest} more");
            prop_assert_eq!(text.contains(&footer), rest > 0);
        }
    }
}
