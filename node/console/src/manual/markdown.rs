//! Renders a page of the manual as HTML.
//!
//! Invariants: maud writes every element, so no HTML of the source reaches the browser. Of that HTML, only the name in
//! `<a id="NAME">` is used. A link leads to a page of the manual or to an HTTP address, or else it is shown as text.

use maud::{Html, html};
use pulldown_cmark::{Event, HeadingLevel, Options, Parser, Tag};

use super::Manual;
use crate::text::manual_url;

pub struct RenderedPage {
    /// The page without its title.
    pub body: Html,
    pub sections: Vec<Section>,
}

/// A heading of the second level.
pub struct Section {
    pub id: String,
    pub title: String,
}

/// `path` is the page's path in the repository, to which its links are relative.
pub fn render(manual: &Manual, path: &str, markdown: &str) -> RenderedPage {
    let mut renderer = Renderer {
        manual,
        path,
        events: Parser::new_ext(markdown, Options::ENABLE_TABLES),
        plain_text: String::new(),
        heading_ids: Vec::new(),
        sections: Vec::new(),
        is_in_table_head: false,
    };
    let body = renderer.children();
    RenderedPage { body, sections: renderer.sections }
}

struct Renderer<'a> {
    manual: &'a Manual,
    path: &'a str,
    events: Parser<'a>,
    /// All text so far, without its formatting.
    plain_text: String,
    heading_ids: Vec<String>,
    sections: Vec<Section>,
    is_in_table_head: bool,
}

impl Renderer<'_> {
    /// Renders the events up to the end of the current element.
    fn children(&mut self) -> Html {
        let mut children = Vec::new();
        while let Some(event) = self.events.next() {
            let child = match event {
                Event::Start(tag) => self.element(tag),
                Event::End(_) => break,
                Event::Text(text) => self.text(&text),
                Event::Code(text) => html! { code { (self.text(&text)) } },
                Event::Html(source) | Event::InlineHtml(source) => explicit_anchor(&source),
                Event::SoftBreak => self.text(" "),
                Event::HardBreak => html! { br; },
                Event::Rule => html! { hr; },
                // Only extensions that are not enabled have other events.
                _ => continue,
            };
            children.push(child);
        }
        html! { @for child in &children { (child) } }
    }

    fn text(&mut self, text: &str) -> Html {
        self.plain_text.push_str(text);
        html! { (text) }
    }

    fn element(&mut self, tag: Tag<'_>) -> Html {
        if matches!(tag, Tag::TableHead | Tag::TableRow) {
            self.is_in_table_head = matches!(tag, Tag::TableHead);
        }
        let start = self.plain_text.len();
        let inner = self.children();
        let label = self.plain_text[start..].to_owned();

        match tag {
            Tag::Paragraph => html! { p { (inner) } },
            Tag::Heading { level, .. } => self.heading(level, label, inner),
            Tag::BlockQuote(_) => html! { blockquote { (inner) } },
            Tag::CodeBlock(_) => html! { pre { code { (inner) } } },
            Tag::List(Some(first)) => html! { ol start=(first) { (inner) } },
            Tag::List(None) => html! { ul { (inner) } },
            Tag::Item => html! { li { (inner) } },
            Tag::Table(_) => html! { div.table { table { (inner) } } },
            Tag::TableHead => html! { thead { tr { (inner) } } },
            Tag::TableRow => html! { tr { (inner) } },
            Tag::TableCell if self.is_in_table_head => html! { th { (inner) } },
            Tag::TableCell => html! { td { (inner) } },
            Tag::Emphasis => html! { em { (inner) } },
            Tag::Strong => html! { b { (inner) } },
            Tag::Link { dest_url, .. } => self.link(&dest_url, &label, inner),
            Tag::Image { dest_url, .. } => match self.manual.image(&resolve(self.path, &dest_url)) {
                Some(image) => html! { img src=(manual_url(image.path, "")) alt=(label); },
                None => self.link(&dest_url, &label, inner),
            },
            _ => inner,
        }
    }

    fn heading(&mut self, level: HeadingLevel, title: String, inner: Html) -> Html {
        let id = heading_id(&title, &self.heading_ids);
        self.heading_ids.push(id.clone());
        if level == HeadingLevel::H2 {
            self.sections.push(Section { id: id.clone(), title });
        }

        match level {
            // The frame shows the title.
            HeadingLevel::H1 => html! { a id=(id) {} },
            HeadingLevel::H2 => html! { h2 id=(id) { (inner) } },
            HeadingLevel::H3 => html! { h3 id=(id) { (inner) } },
            _ => html! { h4 id=(id) { (inner) } },
        }
    }

    fn link(&self, address: &str, label: &str, inner: Html) -> Html {
        if address.starts_with("https://") || address.starts_with("http://") {
            return html! { a href=(address) { (inner) } };
        }

        let (relative, anchor) = address.split_once('#').unwrap_or((address, ""));
        let path = resolve(self.path, relative);
        if self.manual.page(&path).is_some() {
            return html! { a href=(manual_url(&path, anchor)) { (inner) } };
        }
        html! {
            (inner)
            small data-source=(path) { " (" @if label != path { (path) " " } "in the source tree)" }
        }
    }
}

/// GitHub's id for a heading. A number distinguishes it from the ids of earlier headings.
fn heading_id(title: &str, taken: &[String]) -> String {
    let mut stem = title.to_lowercase().replace(' ', "-");
    stem.retain(|letter| letter.is_alphanumeric() || matches!(letter, '-' | '_'));

    let mut id = stem.clone();
    let mut repeats = 0;
    while taken.contains(&id) {
        repeats += 1;
        id = format!("{stem}-{repeats}");
    }
    id
}

/// `<a id="NAME">` keeps the old links to a renamed heading working. All other HTML, such as a comment, is dropped.
fn explicit_anchor(source: &str) -> Html {
    let name = source.trim().strip_prefix("<a id=\"").and_then(|rest| rest.strip_suffix("\">"));
    html! { @if let Some(name) = name { a id=(name) {} } }
}

/// The path in the repository of a link that is relative to `page`. An empty link is the page itself.
fn resolve(page: &str, relative: &str) -> String {
    if relative.is_empty() {
        return page.to_owned();
    }

    let mut names: Vec<&str> = page.split('/').collect();
    names.pop();
    for name in relative.split('/') {
        match name {
            "" | "." => {}
            ".." => names.truncate(names.len().saturating_sub(1)),
            _ => names.push(name),
        }
    }
    names.join("/")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manual::{ManualChapter, ManualFile};

    const PAGE: &str = "docs/operate/console.md";
    const MANUAL: Manual = Manual {
        chapters: &[ManualChapter {
            title: "All",
            pages: &[ManualFile { path: PAGE, content: b"" }, ManualFile { path: "docs/runbook.md", content: b"" }],
        }],
        images: &[ManualFile { path: "docs/operate/a.png", content: b"" }],
    };

    fn check(cases: &[(&str, &str)]) {
        for (markdown, expected) in cases {
            assert_eq!(render(&MANUAL, PAGE, markdown).body.into_string(), *expected, "{markdown}");
        }
    }

    #[test]
    fn headings_have_the_ids_that_github_gives_them() {
        check(&[
            ("# Title", r#"<a id="title"></a>"#),
            ("## A node's *id*: TLS", r#"<h2 id="a-nodes-id-tls">A node's <em>id</em>: TLS</h2>"#),
            ("### `a_b --c` / Ü", r#"<h3 id="a_b---c--ü"><code>a_b --c</code> / Ü</h3>"#),
            ("## A\n## A\n## A", r#"<h2 id="a">A</h2><h2 id="a-1">A</h2><h2 id="a-2">A</h2>"#),
        ]);
    }

    #[test]
    fn links_lead_to_the_manual_or_the_web_and_others_become_text() {
        check(&[
            ("[a](../runbook.md#b)", r#"<p><a href="manual?page=docs%2Frunbook.md#b">a</a></p>"#),
            ("[a](#b)", r#"<p><a href="manual?page=docs%2Foperate%2Fconsole.md#b">a</a></p>"#),
            ("[a](https://example.org)", r#"<p><a href="https://example.org">a</a></p>"#),
            ("[a](../../sim/)", r#"<p>a<small data-source="sim"> (sim in the source tree)</small></p>"#),
            ("[sim](../../sim)", r#"<p>sim<small data-source="sim"> (in the source tree)</small></p>"#),
            ("![A `b`](a.png)", r#"<p><img src="manual?page=docs%2Foperate%2Fa.png" alt="A b"></p>"#),
            ("![a](https://example.org/a.png)", r#"<p><a href="https://example.org/a.png">a</a></p>"#),
        ]);
        assert!(!render(&MANUAL, PAGE, "[a](javascript:b)").body.into_string().contains("href"));
    }

    #[test]
    fn only_the_name_of_an_anchor_is_taken_from_html() {
        check(&[
            (r#"<a id="old"></a>"#, r#"<p><a id="old"></a></p>"#),
            (r#"<a id="a" onclick="b"></a>"#, r#"<p><a id="a&quot; onclick=&quot;b"></a></p>"#),
            ("<!-- test: a\nb -->\n<script>c</script>", ""),
            ("a <img src=b> `<c>`", "<p>a  <code>&lt;c&gt;</code></p>"),
            ("```sh\na <b\n```", "<pre><code>a &lt;b\n</code></pre>"),
        ]);
    }

    #[test]
    fn tables_have_a_head_and_no_inline_style() {
        let table = "<table><thead><tr><th>a</th></tr></thead><tr><td><code>b|c</code></td></tr></table>";
        check(&[("| a |\n| --: |\n| `b\\|c` |", &format!(r#"<div class="table">{table}</div>"#))]);
    }
}
