"""Each term that users commonly search for must occur in a heading, or in the first sentence of a section."""

import re
from collections.abc import Iterable, Iterator

TERMS = [
    "authentication", "authorization", "backpressure", "consumer lag", "dead letter queue", "disaster recovery",
    "docker run", "encryption at rest", "exactly once", "high availability", "idempotent producer", "Kafka Connect",
    "message size", "migrate", "mTLS", "network partition", "point-in-time", "poison message", "rack awareness",
    "rate limit", "replication factor", "rolling upgrade", "RPO", "schema registry", "troubleshooting",
    "NKey", "OAuth", "OIDC", "service account",
]
# Comments, HTML anchors, link targets and inline formatting.
MARKUP = re.compile(r"<!--.*?-->|<a id=.*?</a>|\]\([^)]*\)|[`*\[]", re.S)
SENTENCE_END = re.compile(r"[.?!]\s|\n\n|\n- |^\|", re.M)


def openings(prose: str) -> Iterator[str]:
    """The heading and the first sentence of each section. A table is not a sentence."""
    for section in re.split(r"^#+ ", MARKUP.sub("", prose), flags=re.M)[1:]:
        heading, _, body = section.partition("\n")
        yield heading
        yield " ".join(SENTENCE_END.split(body.strip())[0].split())


def missing(texts: Iterable[str]) -> list[str]:
    """The terms that no page has. A match ignores case and must begin a word, so "purpose" is no match for RPO."""
    searched = "\n".join(opening for text in texts for opening in openings(text))
    return [term for term in TERMS if not re.search(rf"\b{re.escape(term)}", searched, re.I)]
