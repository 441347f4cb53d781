//! Docker's formats for the life cycle of containers, and events.

use crate::Filters;
use alloc::string::String;
use rayos_base::sorted::SortedMap;
use serde_json::{Map, Value, json};

pub const EVENT_FILTERS: &[&str] = &[
    "type",
    "event",
    "label",
    "container",
    "image",
    "volume",
    "network",
    "scope",
];

pub struct EventMessage<'a> {
    pub unix_ns: u64,
    pub kind: &'a str,
    pub action: &'a str,
    pub id: &'a str,
    /// The labels, with `name`, and for a container `image` and `exitCode`.
    pub attributes: SortedMap<String, String>,
}

impl EventMessage<'_> {
    fn attribute(&self, key: &str) -> Option<&str> {
        self.attributes.get(key).map(String::as_str)
    }

    pub fn matches(&self, filters: &Filters) -> bool {
        let is_named = |it: &str| self.id.starts_with(it) || self.attribute("name") == Some(it);
        let is_object = |kind: &str| filters.matches(kind, |it| self.kind == kind && is_named(it));
        let image = self.attribute(if self.kind == "image" {
            "name"
        } else {
            "image"
        });
        filters.matches("type", |it| it == self.kind)
            && filters.matches("scope", |it| it == "local")
            && filters.matches("event", |it| is_or_qualifies(self.action, it))
            && filters.matches("image", |it| {
                image.is_some_and(|image| is_or_qualifies(image, it))
            })
            && filters.matches_labels(|key| self.attribute(key))
            && ["container", "volume", "network"]
                .into_iter()
                .all(is_object)
    }

    pub fn to_json(&self) -> Value {
        let attributes = self.attributes.iter();
        let attributes: Map<String, Value> = attributes
            .map(|(key, value)| (key.clone(), value.as_str().into()))
            .collect();
        let mut message = json!({
            "Type": self.kind,
            "Action": self.action,
            "Actor": { "ID": self.id },
            "scope": "local",
            "time": self.unix_ns / 1_000_000_000,
            "timeNano": self.unix_ns,
        });
        message["Actor"]["Attributes"] = attributes.into();
        // Older clients read only these.
        if self.kind == "container" {
            message["status"] = self.action.into();
            message["id"] = self.id.into();
            message["from"] = self.attribute("image").into();
        }
        message
    }
}

/// Whether `text` is `name`, or `name:` and a tag or a detail.
fn is_or_qualifies(text: &str, name: &str) -> bool {
    text.strip_prefix(name)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with(':'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_must_pass_every_filter() {
        let attributes = [("name", "web"), ("image", "nginx:1"), ("tier", "front")];
        let event = EventMessage {
            unix_ns: 0,
            kind: "container",
            action: "health_status: healthy",
            id: "abc",
            attributes: attributes
                .map(|(key, value)| (String::from(key), String::from(value)))
                .into(),
        };
        let passes = |text: &str| event.matches(&Filters::parse(text, EVENT_FILTERS).unwrap());
        assert!(passes(
            r#"{"event":["die","health_status"],"image":["nginx"],"container":["ab"]}"#
        ));
        assert!(!passes(r#"{"container":["web"],"label":["tier=back"]}"#));
        assert!(!passes(r#"{"volume":["web"]}"#));
    }
}
