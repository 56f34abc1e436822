//! What `flotilla queue describe` and `peek` show of a Redis stream, a JetStream stream or a bucket.

use node_delivery::{CursorFigures, NamedCursorReport};
use node_queues::{EntryForm, EntryPage, EntryReport};
use node_tools::output::{bytes, known, table, time};

pub fn entries(form: EntryForm, page: &EntryPage) -> String {
    let text = |text: &Option<String>| text.clone().unwrap_or_else(|| "-".to_owned());
    match form {
        EntryForm::Redis => {
            let row = |it: &EntryReport| [it.id.clone(), it.offset.to_string(), time(it.time_ms), it.fields_text()];
            table(["ID", "OFFSET", "TIME", "FIELDS"], &page.entries.iter().map(row).collect::<Vec<_>>())
        }
        EntryForm::JetStream => {
            let row = |it: &EntryReport| {
                let size = bytes(it.value_bytes);
                [it.id.clone(), text(&it.subject), time(it.time_ms), size, text(&it.value), it.fields_text()]
            };
            let head = ["SEQUENCE", "SUBJECT", "TIME", "SIZE", "DATA", "HEADERS"];
            table(head, &page.entries.iter().map(row).collect::<Vec<_>>())
        }
        EntryForm::Bucket => {
            let row = |it: &EntryReport| {
                [text(&it.subject), it.id.clone(), text(&it.operation), time(it.time_ms), text(&it.value)]
            };
            let head = ["KEY", "REVISION", "OPERATION", "TIME", "VALUE"];
            table(head, &page.entries.iter().map(row).collect::<Vec<_>>())
        }
    }
}

/// Redis' groups, or JetStream's consumers.
pub fn cursors(form: EntryForm, cursors: &[NamedCursorReport]) -> String {
    let row = |cursor: &NamedCursorReport| {
        let figure = |of: fn(CursorFigures) -> u64| known(cursor.figures.map(of));
        [cursor.name.clone(), figure(|it| it.unread), figure(|it| it.pending), figure(|it| it.dead)]
    };
    let noun = form.cursor_noun().to_uppercase();
    table([noun.as_str(), "UNREAD", "PENDING", "DEAD"], &cursors.iter().map(row).collect::<Vec<_>>())
}
