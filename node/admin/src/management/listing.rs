//! The query that every page takes: `columns`, and for lists `sort` and `page` with a filter by name.
//! Works on the finished response.

use std::cmp::Ordering;

use axum::Json;
use axum::body::to_bytes;
use axum::extract::{Query, Request};
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use regex::RegexBuilder;
use serde::Deserialize;
use serde_json::{Value, json};

use super::ApiError;
use super::request::read_within;
use crate::INCOMPLETE;

/// The default and the largest page size.
const SIZE_DEFAULT: usize = 100;
const SIZE_MAX: usize = 500;
/// Bytes of a compiled expression.
const REGEX_BYTES_MAX: usize = 1 << 20;
/// Bytes of `name` and of `sort`. Parsing an expression is costly before its compiled size is known.
const TEXT_BYTES_MAX: usize = 512;
/// Each column is looked up in every row.
const COLUMNS_MAX: usize = 200;

/// What is asked of a list.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Paging {
    /// From 1; none: all rows, bare.
    page: Option<usize>,
    page_size: Option<usize>,
    /// Only rows with this in their name.
    name: Option<String>,
    /// The name is an expression; `true` or `false`.
    use_regex: Option<String>,
    /// The field to sort by; a dot leads into an object.
    sort: Option<String>,
    sort_reverse: Option<String>,
    /// The fields to keep, with commas between them.
    columns: Option<String>,
}

/// Applies the query to the response of a GET.
pub async fn shape(Query(paging): Query<Paging>, request: Request, next: Next) -> Result<Response, ApiError> {
    let Paging { page, sort, sort_reverse, columns, .. } = &paging;
    let is_asked = page.is_some() || sort.is_some() || sort_reverse.is_some() || columns.is_some();
    let applies = is_asked && request.method() == Method::GET;
    if applies {
        paging.check()?;
    }

    let response = next.run(request).await;
    if !applies || response.status() != StatusCode::OK {
        return Ok(response);
    }

    let lacks = response.headers().get(INCOMPLETE).cloned();
    let body = to_bytes(response.into_body(), usize::MAX).await.unwrap_or_default();
    let shaped = match read_within(&body, usize::MAX)? {
        Value::Array(rows) => paging.of(rows)?,
        object => Json(paging.narrowed(object)),
    };
    Ok((lacks.map(|lacks| [(INCOMPLETE, lacks)]), shaped).into_response())
}

fn field<'a>(row: &'a Value, path: &str) -> Option<&'a Value> {
    path.split('.').try_fold(row, |value, name| value.get(name))
}

/// A missing field sorts first.
fn compare(one: Option<&Value>, other: Option<&Value>) -> Ordering {
    let [one, other] = [one, other].map(|value| value.map(|value| (value.as_f64(), value.as_str(), value.as_bool())));
    one.partial_cmp(&other).unwrap_or(Ordering::Equal)
}

impl Paging {
    fn check(&self) -> Result<(), ApiError> {
        let columns = self.columns.as_deref().unwrap_or_default().split(',');
        if columns.clone().count() > COLUMNS_MAX {
            return Err(ApiError::bad_request(format!("a query can select at most {COLUMNS_MAX} columns")));
        }
        if columns.chain(self.name.as_deref()).chain(self.sort.as_deref()).any(|text| text.len() > TEXT_BYTES_MAX) {
            return Err(ApiError::bad_request(format!(
                "'name', 'sort' and each column name must be at most {TEXT_BYTES_MAX} bytes long"
            )));
        }
        Ok(())
    }

    /// The page of `rows`; all of them, bare, if no page is asked for.
    fn of(&self, mut rows: Vec<Value>) -> Result<Json<Value>, ApiError> {
        if let Some(sort) = &self.sort {
            rows.sort_by(|one, other| compare(field(one, sort), field(other, sort)));
        }
        if self.sort_reverse.as_deref() == Some("true") {
            rows.reverse();
        }
        let narrowed = |row| self.narrowed(row);
        let Some(page) = self.page else { return Ok(Json(rows.into_iter().map(narrowed).collect())) };
        let total = rows.len();
        let size = self.page_size.unwrap_or(SIZE_DEFAULT).clamp(1, SIZE_MAX);
        let rows = self.filtered(rows)?;
        let filtered = rows.len();
        let pages = rows.len().div_ceil(size).max(1);
        if !(1..=pages).contains(&page) {
            return Err(ApiError::bad_request(format!("page out of range: 'page' must be between 1 and {pages}")));
        }
        let items: Vec<Value> = rows.into_iter().skip((page - 1) * size).take(size).map(narrowed).collect();
        Ok(Json(json!({
            "page": page, "page_size": size, "page_count": pages, "item_count": items.len(),
            "filtered_count": filtered, "total_count": total, "items": items,
        })))
    }

    fn narrowed(&self, row: Value) -> Value {
        let Some(columns) = self.columns.as_deref().filter(|columns| !columns.is_empty()) else { return row };
        let mut kept = json!({});
        for column in columns.split(',') {
            if let Some(value) = field(&row, column) {
                *column.split('.').fold(&mut kept, |kept, name| &mut kept[name]) = value.clone();
            }
        }
        kept
    }

    fn filtered(&self, mut rows: Vec<Value>) -> Result<Vec<Value>, ApiError> {
        let Some(name) = self.name.as_deref().filter(|name| !name.is_empty()) else { return Ok(rows) };
        let pattern = match self.use_regex.as_deref() {
            Some("true") => name.to_owned(),
            _ => regex::escape(name),
        };
        let pattern = RegexBuilder::new(&pattern).case_insensitive(true).size_limit(REGEX_BYTES_MAX).build();
        let pattern = pattern.map_err(|error| ApiError::bad_request(error.to_string()))?;
        rows.retain(|row| row["name"].as_str().is_some_and(|name| pattern.is_match(name)));
        Ok(rows)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows() -> Vec<Value> {
        (0..250).map(|number| json!({ "name": format!("q{number:03}") })).collect()
    }

    fn page(paging: &Paging) -> Value {
        paging.of(rows()).unwrap().0
    }

    #[test]
    fn without_a_page_there_are_all_rows() {
        assert_eq!(page(&Paging::default()).as_array().map(Vec::len), Some(250));
    }

    #[test]
    fn pages_are_cut_and_counted() {
        let third = page(&Paging { page: Some(3), ..Paging::default() });
        let counts = ["page_count", "item_count", "filtered_count", "total_count"].map(|name| third[name].as_u64());
        assert_eq!(counts, [Some(3), Some(50), Some(250), Some(250)]);
        assert_eq!(third["items"][0]["name"], "q200");
        let beyond = Paging { page: Some(4), ..Paging::default() };
        assert!(beyond.of(rows()).is_err() && Paging { page: Some(0), ..Paging::default() }.of(rows()).is_err());
    }

    #[test]
    fn names_are_filtered_by_what_is_in_them_or_by_an_expression() {
        let named = |name: &str, regex: &str| Paging {
            page: Some(1),
            name: Some(name.to_owned()),
            use_regex: Some(regex.to_owned()),
            ..Paging::default()
        };
        assert_eq!(page(&named("Q00", "false"))["filtered_count"], 10);
        assert_eq!(page(&named("^q.*7$", "true"))["filtered_count"], 25);
        assert_eq!(page(&named("^q.*7$", "false"))["filtered_count"], 0);
        assert_eq!(page(&named("none", "false"))["items"], json!([]));
        assert!(named("(", "true").of(rows()).is_err());
        assert!(named("\\w{1000000}", "true").of(rows()).is_err(), "compiled, it is too large");
    }
}
