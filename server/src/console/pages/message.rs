//! The console page for one message: its whole payload, its headers and its failures.

use super::Sources;
use super::queue::Shown;
use crate::console::routes::{MessageAt, Page};
use crate::console::sheet::{Card, Cell, Content, Link, Sheet, Tile, Tone};
use crate::console::show;
use client::topic::{NewMessage, Selection, SubQueue};

/// Builds the page of one message, which it reads without consuming it.
pub async fn sheet(cx: &Sources<'_>, location: &MessageAt) -> Sheet {
    let queue = Shown { name: &location.queue, subscription: location.subscription.as_deref() };
    let sheet = Sheet {
        kind: Some("Message"),
        links: vec![Link::new("Its queue", Page::of_queue(queue.name, queue.subscription))],
        ..Sheet::default()
    };

    // The URL does not say whether the message is live or dead, so try both.
    let found = cx.query(async |client| {
        for sub_queue in [SubQueue::Live, SubQueue::Dead] {
            let mut reader = queue.handle(&client).peek(Selection::of(sub_queue).id(location.id));
            if let Some(message) = reader.next(1).await?.pop() {
                return Ok(Some((sub_queue, message)));
            }
        }
        Ok(None)
    });
    let (sub_queue, message) = match found.await {
        Ok(Some(found)) => found,
        Ok(None) => {
            let gone = "It is gone: it was acknowledged or removed, or has a new id as a dead letter or after a redrive.";
            return Sheet { cards: vec![Card::new("Payload", Content::Empty(gone))], ..sheet };
        }
        Err(why) => return Sheet { cards: vec![Card::failed("Payload", why)], ..sheet },
    };

    let id_at_push = message.first;
    let is_dead = sub_queue == SubQueue::Dead;
    let command = format!(
        "queue {} --id {} --json {}",
        if is_dead { "dlq" } else { "peek" },
        location.id,
        queue.arguments()
    );
    let payload = Card::new("Payload", Content::Text(show::text(&message.payload)))
        .note(show::bytes(message.payload.len() as f64))
        .cli_command(command);

    Sheet {
        lead: format!(
            "A {} whose push returned the id {}.",
            if is_dead { "dead letter" } else { "message" },
            id_at_push
        ),
        tiles: tiles(&message),
        cards: vec![payload, headers(&message), failures(&message)],
        ..sheet
    }
}

fn tiles(message: &NewMessage) -> Vec<Tile> {
    vec![
        Tile::new("State", show::term(message.stage)),
        Tile::new("Age", show::span(Some(message.age))),
        Tile::count("Priority", message.priority),
        Tile::count("Deliveries", message.delivery),
        Tile::alarm("Failures", message.failures.into(), Tone::Bad),
    ]
}

fn headers(message: &NewMessage) -> Card {
    let row = |name: String, value: &[u8]| {
        vec![Cell::with_class("name", name), Cell::with_class("name", show::name(value))]
    };

    let labels = [("(group)", &message.group), ("(tag)", &message.tag)];
    let labels = labels
        .into_iter()
        .filter(|(_, value)| !value.is_empty())
        .map(|(name, value)| row(name.into(), value));

    let headers = message.headers.iter().map(|(name, value)| row(show::name(name), value));
    Card::whole_table("Headers", &["Name", "Value"], labels.chain(headers).collect())
        .or_empty("It has none.")
        .half_width()
}

fn failures(message: &NewMessage) -> Card {
    let rows = message.history.iter().map(|failure| {
        let consumer = (failure.consumer > 0).then(|| format!("{:016x}", failure.consumer));
        vec![
            Cell::badge(show::term(failure.event), Tone::Bad),
            Cell::number(show::millis(failure.after_ms)),
            Cell::code(show::or_nothing(consumer)),
        ]
    });
    Card::table("Last failures", &["Cause", "After the push", "Client"], rows)
        .or_empty("It has not failed.")
        .half_width()
}
