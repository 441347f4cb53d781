//! Tests of aliases, merges and the limits.

use super::*;

fn flow_style(node: &YamlNode) -> String {
    match &node.value {
        YamlValue::Null => "~".into(),
        YamlValue::Scalar(text) => format!("'{text}'"),
        YamlValue::Sequence(items) => {
            let items = Vec::from_iter(items.iter().map(flow_style));
            format!("[{}]", items.join(", "))
        }
        YamlValue::Mapping(entries) => {
            let show = |entry: &YamlEntry| format!("{}: {}", entry.key, flow_style(&entry.node));
            let entries = Vec::from_iter(entries.iter().map(show));
            format!("{{{}}}", entries.join(", "))
        }
    }
}

fn parsed(text: &str) -> String {
    flow_style(&parse(text).unwrap())
}

fn error(text: &str) -> ErrorKind {
    parse(text).unwrap_err().kind
}

/// A list of anchored lists, each with `width` aliases of the one before it.
fn alias_chain(first: &str, levels: usize, width: usize) -> String {
    let mut text = format!("- &a0 {first}\n");
    for level in 0..levels {
        let aliases = format!("*a{level}, ").repeat(width);
        text += &format!("- &a{} [{aliases}]\n", level + 1);
    }
    text
}

#[test]
fn scalars_stay_text() {
    assert_eq!(parsed("[no, 010, 22:22]"), "['no', '010', '22:22']");
    assert_eq!(parsed("[null, 'null', '']"), "[~, 'null', '']");
    assert_eq!(parsed("\u{feff}null:\na: |\n b\n"), "{null: ~, a: 'b\n'}");
    assert_eq!(parsed("# nothing"), "~");
}

#[test]
fn own_keys_and_earlier_merges_take_precedence() {
    let tree = parsed("[&a {x: a, y: a}, &b {y: b, z: b}, {<<: [*a, *b], x: own}]");
    assert!(tree.ends_with("{x: 'own', y: 'a', z: 'b'}]"), "{tree}");
}

#[test]
fn errors_name_their_line() {
    for (text, kind) in [
        ("a: 1\n'a': 2\nb: 3", ErrorKind::DuplicateKey),
        ("a: 1\n[b]: 2", ErrorKind::ComplexKey),
        ("a: 1\n<<: b", ErrorKind::InvalidMerge),
        ("a: &a\n  b: *a", ErrorKind::RecursiveAlias),
        ("a: 1\n---\nb: 2", ErrorKind::SecondDocument),
    ] {
        assert_eq!(parse(text).unwrap_err(), YamlError { line: 2, kind });
    }
    assert_eq!(parse("a: 1\nb: *unknown").unwrap_err().line, 2);
}

#[test]
fn a_billion_laughs_are_refused() {
    assert!(parse(&alias_chain("lol", 3, 10)).is_ok());
    assert_eq!(error(&alias_chain("lol", 9, 10)), ErrorKind::TooManyNodes);
    assert_eq!(error(&alias_chain("[]", 9, 10)), ErrorKind::TooManyNodes);
    let long = "lol".repeat(1000);
    assert_eq!(error(&alias_chain(&long, 2, 10)), ErrorKind::TooMuchText);
}

#[test]
fn nested_merges_are_charged_for_their_copies() {
    let keys = String::from_iter((0..1000).map(|key| format!("{key}, ")));
    let text = format!("{}{{{keys}}}{}", "{<<: ".repeat(9), "}".repeat(9));
    assert_eq!(error(&text), ErrorKind::TooManyNodes);
}

#[test]
fn depth_is_bounded_with_and_without_aliases() {
    assert!(parse(&"- ".repeat(DEPTH_MAX)).is_ok());
    assert_eq!(error(&"- ".repeat(DEPTH_MAX + 1)), ErrorKind::TooDeep);
    assert!(parse(&alias_chain("a", DEPTH_MAX - 1, 1)).is_ok());
    assert_eq!(error(&alias_chain("a", DEPTH_MAX, 1)), ErrorKind::TooDeep);
}

#[test]
fn repeated_tokens_need_only_a_small_stack() {
    let parse_all = || {
        for token in [
            "[", "{a: ", "- ", "? ", "#\n", "...\n", "&a ", "%A\n", "-\n",
        ] {
            let _ = parse(&token.repeat(10_000));
        }
    };
    let thread = std::thread::Builder::new().stack_size(48 << 10);
    thread.spawn(parse_all).unwrap().join().unwrap();
}
