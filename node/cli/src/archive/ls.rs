//! `flotilla archive ls`: a row for each generation, and a screen of points, however many there are.

use std::ops::Range;
use std::process::ExitCode;

use node_archive::{Branch, Conflict, Generation, Listing, PointName};
use node_tools::output::{self, Format};
use node_tools::terminal;
use serde_json::{Value, json};

use super::histories::{HistoryChoice, describe};
use super::place::Place;
use super::times::{age, exact_time};

const POINTS_SHOWN: usize = 10;

pub async fn run(
    place: &Place,
    history: &HistoryChoice,
    at_ms: Option<i64>,
    shows_all: bool,
    format: Format,
) -> anyhow::Result<ExitCode> {
    let (archive, mut listing) = place.open().await?;
    let conflict = history.apply(&archive, &mut listing).await?;
    let chosen = match listing.choose(at_ms, false) {
        Ok(whole) => whole,
        Err(_) => listing.choose(at_ms, true)?,
    };

    let points: Vec<&PointName> = listing.points().collect();
    // While a new generation catches up, the newest point can be in the previous generation.
    let is_at_end = at_ms.is_none() && points.last().is_some_and(|last| last.generation == chosen.generation);
    let middle = points.iter().position(|point| *point == chosen).filter(|_| !is_at_end);
    let chosen = if conflict.is_some_and(|conflict| conflict.affects(at_ms)) { None } else { Some(chosen) };
    let shown = if shows_all { &points[..] } else { &points[window(points.len(), middle)] };
    output::print(format, &report(&listing, chosen, conflict), |_| {
        let cluster = output::pairs(&[("cluster", listing.cluster_id.clone())]);
        let histories = conflict.map_or_else(String::new, |conflict| format!("\n{}\n", describe(&listing, conflict)));
        format!("{cluster}\n{}\n{}{histories}", generations_table(&listing), points_table(shown, chosen))
    })?;

    if format == Format::Table && shown.len() < points.len() {
        let (shown, all) = (shown.len(), points.len());
        output::note(format!(
            "showing {shown} of {all} recovery points: use --at TIME to list the points around a time, or --all \
             to list every point"
        ));
    }
    Ok(ExitCode::SUCCESS)
}

/// The points around `middle`, or else the last ones.
fn window(count: usize, middle: Option<usize>) -> Range<usize> {
    let end = middle.map_or(count, |middle| (middle + POINTS_SHOWN / 2).max(POINTS_SHOWN).min(count));
    end.saturating_sub(POINTS_SHOWN)..end
}

fn generations_table(listing: &Listing) -> String {
    let time = |point: Option<&PointName>| point.map_or_else(|| "-".to_owned(), exact_time);
    let row = |generation: &Generation| {
        [
            generation.name.number.to_string(),
            time(generation.points.first()),
            time(generation.points.last()),
            generation.points.len().to_string(),
            generation.points.iter().filter(|point| point.is_partial).count().to_string(),
            output::bytes(generation.bytes()),
        ]
    };
    let rows: Vec<_> = listing.generations.iter().map(row).collect();
    terminal::table(["GENERATION", "FROM", "TO", "POINTS", "PARTIAL", "SIZE"], &rows, &["PARTIAL", "SIZE"])
}

fn points_table(points: &[&PointName], chosen: Option<&PointName>) -> String {
    let row = |point: &&PointName| {
        let note = match (point.is_partial, Some(*point) == chosen) {
            (false, false) => "",
            (false, true) => "fetch takes this",
            (true, false) => "partial",
            (true, true) => "fetch --partial takes this",
        };
        [exact_time(point), age(point), point.generation.number.to_string(), note.to_owned()]
    };
    let rows: Vec<_> = points.iter().map(row).collect();
    terminal::table(["POINT", "AGE", "GENERATION", "NOTE"], &rows, &["GENERATION"])
}

fn report(listing: &Listing, chosen: Option<&PointName>, conflict: Option<Conflict>) -> Value {
    let point = |point: &PointName| {
        let (name, time) = (point.to_string(), exact_time(point));
        json!({ "name": name, "time": time, "time_ms": point.time_ms, "partial": point.is_partial })
    };
    let generation = |generation: &Generation| {
        let points: Vec<Value> = generation.points.iter().map(point).collect();
        json!({ "name": generation.name.to_string(), "bytes": generation.bytes(), "points": points })
    };
    let generations: Vec<Value> = listing.generations.iter().map(generation).collect();
    let history = |history: &Branch<'_>| {
        let points: Vec<String> = history.points.iter().map(ToString::to_string).collect();
        json!({ "id": history.id(), "own_points": points })
    };
    let histories = conflict.map(|conflict| listing.histories(conflict)).unwrap_or_default();
    let histories: Vec<Value> = histories.iter().map(history).collect();
    json!({ "cluster_id": listing.cluster_id, "generations": generations, "histories": histories,
        "chosen": chosen.map(ToString::to_string) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_screen_of_points_always_holds_the_chosen_one() {
        assert_eq!(window(10_000, None), 9_990..10_000);
        assert_eq!(window(10_000, Some(500)), 495..505);
        for count in 1..25 {
            for middle in 0..count {
                let shown = window(count, Some(middle));
                assert!(shown.contains(&middle) && shown.len() == count.min(POINTS_SHOWN), "{middle} of {count}");
            }
        }
    }
}
