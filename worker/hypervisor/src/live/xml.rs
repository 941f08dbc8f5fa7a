//! The XML that libvirt writes and reads, as a tree of elements. Pure.
//!
//! Definitions are read, edited and written back. So the tree keeps everything except comments, processing instructions and white space
//! between elements. A definition may also come from a vault, so its length and depth are bounded.

use std::fmt;

use quick_xml::Reader;
use quick_xml::XmlVersion;
use quick_xml::escape::{partial_escape, resolve_xml_entity};
use quick_xml::events::{BytesStart, Event};

/// Input size limit. `virsh` itself accepts 10 MB.
const LENGTH_MAX: usize = 10 << 20;
/// Nesting limit. The deepest definitions, with long backing chains, have about two hundred levels.
const DEPTH_MAX: usize = 512;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the XML cannot be read: {why}")]
pub struct XmlError {
    pub why: String,
}

fn wrong(why: impl Into<String>) -> XmlError {
    XmlError { why: why.into() }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Node {
    Element(Element),
    /// Text, without escapes.
    Text(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Element {
    /// The name, including its namespace prefix.
    pub name: String,
    /// Its attributes in order, without escapes.
    pub attributes: Vec<(String, String)>,
    pub nodes: Vec<Node>,
}

impl Element {
    pub fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            ..Self::default()
        }
    }

    /// Sets an attribute, replacing one of the same name.
    #[must_use]
    pub fn with(mut self, name: &str, value: impl Into<String>) -> Self {
        self.set(name, value);
        self
    }

    /// Appends a child element.
    #[must_use]
    pub fn holding(mut self, child: Self) -> Self {
        self.nodes.push(Node::Element(child));
        self
    }

    /// Replaces the content with a text.
    #[must_use]
    pub fn saying(mut self, text: impl Into<String>) -> Self {
        self.nodes = vec![Node::Text(text.into())];
        self
    }

    pub fn set(&mut self, name: &str, value: impl Into<String>) {
        let value = value.into();
        match self.attributes.iter_mut().find(|(known, _)| known == name) {
            Some((_, before)) => *before = value,
            None => self.attributes.push((name.to_owned(), value)),
        }
    }

    pub fn attribute(&self, name: &str) -> Option<&str> {
        let found = self.attributes.iter().find(|(known, _)| known == name);
        found.map(|(_, value)| value.as_str())
    }

    pub fn elements(&self) -> impl Iterator<Item = &Self> {
        self.nodes.iter().filter_map(|node| match node {
            Node::Element(element) => Some(element),
            Node::Text(_) => None,
        })
    }

    pub fn children<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Self> {
        self.elements().filter(move |child| child.name == name)
    }

    pub fn child(&self, name: &str) -> Option<&Self> {
        self.elements().find(|child| child.name == name)
    }

    pub fn child_mut(&mut self, name: &str) -> Option<&mut Self> {
        self.nodes.iter_mut().find_map(|node| match node {
            Node::Element(element) if element.name == name => Some(element),
            _ => None,
        })
    }

    pub fn children_mut<'a>(&'a mut self, name: &'a str) -> impl Iterator<Item = &'a mut Self> {
        self.nodes.iter_mut().filter_map(move |node| match node {
            Node::Element(element) if element.name == name => Some(element),
            _ => None,
        })
    }

    pub fn drop_children(&mut self, names: &[&str]) {
        self.nodes
            .retain(|node| !matches!(node, Node::Element(element) if names.contains(&element.name.as_str())));
    }

    /// The first element at a path of names, such as `os/nvram`.
    pub fn at(&self, path: &str) -> Option<&Self> {
        path.split('/').try_fold(self, |element, name| element.child(name))
    }

    /// The element's own text, trimmed, without that of its children.
    pub fn text(&self) -> String {
        let texts = self.nodes.iter().filter_map(|node| match node {
            Node::Text(text) => Some(text.as_str()),
            Node::Element(_) => None,
        });
        texts.collect::<String>().trim().to_owned()
    }

    pub fn parse(text: &str) -> Result<Self, XmlError> {
        if text.len() > LENGTH_MAX {
            return Err(wrong(format!("it is longer than {LENGTH_MAX} bytes")));
        }
        let mut reader = Reader::from_str(text);
        reader.config_mut().expand_empty_elements = true;
        // The stack of open elements.
        let mut open: Vec<Self> = Vec::new();
        let mut root = None;
        loop {
            let event = reader.read_event().map_err(|error| wrong(error.to_string()))?;
            match event {
                Event::Start(_) if root.is_some() => return Err(wrong("something follows its end")),
                Event::Start(_) if open.len() == DEPTH_MAX => return Err(wrong("it is too deep")),
                Event::Start(start) => open.push(begun(&start)?),
                Event::End(_) => {
                    let mut done = open.pop().ok_or_else(|| wrong("an element ends that did not begin"))?;
                    done.drop_layout();
                    match open.last_mut() {
                        Some(above) => above.nodes.push(Node::Element(done)),
                        None => root = Some(done),
                    }
                }
                Event::Text(text) => {
                    let text = text.xml10_content().map_err(|error| wrong(error.to_string()))?;
                    add_text(&mut open, &text);
                }
                Event::CData(text) => {
                    let text = text.xml10_content().map_err(|error| wrong(error.to_string()))?;
                    add_text(&mut open, &text);
                }
                Event::GeneralRef(reference) => {
                    let found = reference.resolve_char_ref().map_err(|error| wrong(error.to_string()))?;
                    match found {
                        Some(c) => add_text(&mut open, c.encode_utf8(&mut [0; 4])),
                        None => {
                            let name = reference.decode().map_err(|error| wrong(error.to_string()))?;
                            let known = resolve_xml_entity(&name);
                            add_text(&mut open, known.ok_or_else(|| wrong("it has an unknown entity"))?);
                        }
                    }
                }
                Event::DocType(_) => return Err(wrong("it has a document type")),
                // Empty elements are expanded to a start and an end event.
                Event::Comment(_) | Event::Decl(_) | Event::PI(_) | Event::Empty(_) => {}
                Event::Eof if open.is_empty() => return root.ok_or_else(|| wrong("it is empty")),
                Event::Eof => return Err(wrong("its end is missing")),
            }
        }
    }

    /// Drops white space beside elements: it is layout.
    fn drop_layout(&mut self) {
        if self.elements().next().is_some() {
            self.nodes
                .retain(|node| !matches!(node, Node::Text(text) if text.trim().is_empty()));
        }
    }

    fn write(&self, f: &mut fmt::Formatter<'_>, depth: usize) -> fmt::Result {
        write!(f, "{:depth$}<{}", "", self.name, depth = 2 * depth)?;
        for (name, value) in &self.attributes {
            write!(f, " {name}='{}'", escaped(value))?;
        }
        let has_text = self.nodes.iter().any(|node| matches!(node, Node::Text(_)));
        if self.nodes.is_empty() {
            return f.write_str("/>");
        }
        f.write_str(">")?;
        for node in &self.nodes {
            match node {
                Node::Text(text) => f.write_str(&partial_escape(text.as_str()))?,
                // In mixed content, added white space would become text.
                Node::Element(element) if has_text => element.write(f, 0)?,
                Node::Element(element) => {
                    f.write_str("\n")?;
                    element.write(f, depth + 1)?;
                }
            }
        }
        if !has_text {
            write!(f, "\n{:depth$}", "", depth = 2 * depth)?;
        }
        write!(f, "</{}>", self.name)
    }
}

/// As a document without a declaration.
impl fmt::Display for Element {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write(f, 0)
    }
}

/// Escapes an attribute value, including line breaks and tabs, which a parser would turn into spaces.
fn escaped(value: &str) -> String {
    let value = quick_xml::escape::escape(value);
    value
        .replace('\n', "&#10;")
        .replace('\r', "&#13;")
        .replace('\t', "&#9;")
}

fn begun(start: &BytesStart<'_>) -> Result<Element, XmlError> {
    let text = |bytes: &[u8]| {
        std::str::from_utf8(bytes)
            .map(str::to_owned)
            .map_err(|_| wrong("a name is not UTF-8"))
    };
    let mut element = Element {
        name: text(start.name().as_ref())?,
        ..Element::default()
    };
    for attribute in start.attributes() {
        let attribute = attribute.map_err(|error| wrong(error.to_string()))?;
        let value = attribute
            .normalized_value(XmlVersion::Implicit1_0)
            .map_err(|error| wrong(error.to_string()))?;
        let name = text(attribute.key.as_ref())?;
        element.attributes.push((name, value.into_owned()));
    }
    Ok(element)
}

/// Adds text to the innermost open element, and merges adjacent texts.
fn add_text(open: &mut [Element], text: &str) {
    let Some(element) = open.last_mut() else { return };
    match element.nodes.last_mut() {
        Some(Node::Text(before)) => before.push_str(text),
        _ => element.nodes.push(Node::Text(text.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
    use super::*;
    use proptest::prelude::*;

    const DOMAIN: &str = "<?xml version='1.0'?>\n<!-- made by libvirt -->\n<domain type='kvm' id=\"3\">\n  <name>a &amp; b &#x3c;</name>\n  <os>\n    <nvram template='/t'>/var/nvram.fd</nvram>\n  </os>\n  <metadata><x:y xmlns:x='http://x'>p<b/>q</x:y></metadata>\n</domain>\n";

    #[test]
    fn a_definition_is_read_and_written_without_losing_anything() {
        let domain = Element::parse(DOMAIN).unwrap();
        assert_eq!(domain.attribute("id"), Some("3"));
        assert_eq!(domain.child("name").unwrap().text(), "a & b <");
        assert_eq!(domain.at("os/nvram").unwrap().text(), "/var/nvram.fd");
        assert!(domain.at("os/loader").is_none());
        let written = domain.to_string();
        assert!(written.contains("\n  <name>a &amp; b &lt;</name>\n"), "{written}");
        assert!(written.contains("<x:y xmlns:x='http://x'>p<b/>q</x:y>"), "{written}");
        assert_eq!(Element::parse(&written).unwrap(), domain);
    }

    #[test]
    fn whatever_a_name_or_a_path_has_in_it_is_read_back() {
        for odd in ["it's \"<&>\"", "a\nb\tc\rd", " ö😀 ", "&amp;", "]]>"] {
            let element = Element::new("disk")
                .with("file", odd)
                .holding(Element::new("name").saying(odd));
            let read = Element::parse(&element.to_string()).unwrap();
            assert_eq!(read.attribute("file"), Some(odd));
            assert_eq!(
                read.child("name").unwrap().text(),
                odd.replace('\r', "\n").trim(),
                "{odd:?}"
            );
        }
    }

    #[test]
    fn what_is_no_whole_document_is_refused() {
        let deep = "<a>".repeat(DEPTH_MAX + 1);
        for wrong in [
            "",
            "text",
            "<a>",
            "<a></b>",
            "<a/><b/>",
            "<a b='1' b='2'/>",
            "<a>&unknown;</a>",
            "<!DOCTYPE a [<!ENTITY x 'y'>]><a>&x;</a>",
            deep.as_str(),
        ] {
            assert!(Element::parse(wrong).is_err(), "{wrong:.60}");
        }
    }

    /// Pieces of which texts are made that nearly are XML.
    const PIECES: [&str; 14] = [
        "<a>",
        "</a>",
        "<b c='&lt;'/>",
        "<b c='",
        "&#0;",
        "&#x110000;",
        "&amp;",
        "<![CDATA[",
        "]]>",
        "<!--",
        "-->",
        "<?",
        "&",
        " x ",
    ];

    proptest! {
        #[test]
        fn no_text_makes_the_reader_panic(pieces in prop::collection::vec(0..PIECES.len(), 0..12)) {
            let text: String = pieces.into_iter().map(|piece| PIECES[piece]).collect();
            if let Ok(element) = Element::parse(&text) {
                let written = element.to_string();
                prop_assert!(Element::parse(&written).is_ok(), "{written}");
            }
        }
    }
}
