use proptest::{
    collection::{btree_map, vec},
    prelude::*,
    sample::select,
    test_runner::RngSeed,
};

use super::*;

const FORMATS: &[Format] = &[
    Format::Json,
    #[cfg(feature = "yaml")]
    Format::Yaml,
    Format::Env,
];

/// Values that typed parsers change.
const FRAGILE: [&str; 10] = [
    "01",
    "no",
    "1.10",
    "1e3",
    "1e999",
    "-0",
    "null",
    "~",
    "$HOME",
    "123456789012345678901234567890",
];

/// Characters and words with a meaning in some format.
#[rustfmt::skip]
const SYNTAX: &[&str] = &[
    " ", "\t", "\n", "\r", "\r\n", "\\", "\"", "'", "`", "#", " #", "=", ":", ": ", "/", "$", "n",
    "C:", "<<", "---", "{}", "[]", "!!binary", "$base64", "export", "*a", "é", "😀", "\u{a0}",
    "\u{feff}", "\u{2028}", "\u{ffff}",
];

#[track_caller]
fn assert_parses(format: Format, file: impl AsRef<[u8]>, expected: &[(&str, &str)]) {
    let owned = |text: &str| Bytes::from(text.to_owned());
    let expected = expected
        .iter()
        .map(|(key, value)| (owned(key), owned(value)));
    assert_eq!(format.parse(file.as_ref()), Ok(expected.collect()));
}

fn assert_rejects(format: Format, cases: &[(&str, usize, &str)]) {
    for (file, line, text) in cases {
        let error = format.parse(file.as_bytes()).expect_err(file);
        let is_expected = error.line() == Some(*line) && error.to_string().contains(text);
        assert!(is_expected, "{file:?}: {error}");
    }
}

#[test]
fn values_keep_their_text() {
    for value in FRAGILE {
        let expected = [("a", value)];
        assert_parses(Format::Env, format!("a={value}"), &expected);
        assert_parses(Format::Env, format!("a=\"{value}\""), &expected);
        #[cfg(feature = "yaml")]
        assert_parses(Format::Yaml, format!("a: {value}"), &expected);
        if !["no", "~", "$HOME"].contains(&value) {
            assert_parses(Format::Json, format!("{{\"a\":{value}}}"), &expected);
        }
    }
}

#[test]
fn files_from_windows_read_like_clean_ones() {
    for format in FORMATS {
        let entries = [("a", "grün\n😀"), ("b", "2")];
        let owned = entries.map(|(key, value)| (key.into(), value.into()));
        let crlf = format.write(&owned.into()).unwrap().replace('\n', "\r\n");
        for text in [format!("\u{feff}{crlf}"), crlf] {
            assert_parses(*format, &text, &entries);
            for unit in [u16::to_le_bytes, u16::to_be_bytes] {
                assert_parses(
                    *format,
                    Vec::from_iter(text.encode_utf16().flat_map(unit)),
                    &entries,
                );
            }
        }
        for (file, line) in [
            (&b"a\n\ngr\xfcn"[..], 3),
            (b"a:\n\0b", 2),
            (b"\xff\xfe\n\0a", 2),
        ] {
            assert_eq!(format.parse(file).unwrap_err().line(), Some(line));
        }
    }
}

#[test]
fn env_files_are_read_as_people_write_them() {
    let file = r#"
# comment
export A=1
  B = two words  # comment
C=test*&#
D= # comment
E=
F=#fff
G="a # b\n\"c\" \$X" # comment
H='a\n
# b'
I="C:\\Users\\me\\"
J=C:\new\
K="\d+"
export=a=b
L={"a": "b#c"}"#;
    #[rustfmt::skip]
    assert_parses(Format::Env, file, &[
        ("A", "1"), ("B", "two words"), ("C", "test*&#"), ("D", ""), ("E", ""), ("F", "#fff"),
        ("G", "a # b\n\"c\" $X"), ("H", "a\\n\n# b"), ("I", r"C:\Users\me\"), ("J", r"C:\new\"),
        ("K", r"\d+"), ("export", "a=b"), ("L", r#"{"a": "b#c"}"#),
    ]);
    #[rustfmt::skip]
    assert_rejects(Format::Env, &[
        ("A='1\n2'\n\nexport A=2", 4, "duplicate key `A`, also on line 1"),
        ("A=1\nexport B", 2, "NAME=value"),
        ("A=\n\n\"hello\"", 3, "NAME=value"),
        ("a b=1", 1, "a name"),
        ("=1", 1, "a name"),
        ("\nA='1", 2, "never closed"),
        ("A=\"1\nB=\"2\"", 1, "closing quote"),
        (r#"A="C:\new""#, 1, "ambiguous"),
        (r#"A="..\Users\tom""#, 1, "ambiguous"),
        (r#"A="\\srv\share""#, 1, "ambiguous"),
        ("A=1\nOPTS=-Xmx1g \\\n  -Dkey=value", 2, "continue"),
        ("URL=db?a=1&\\\nb=2", 1, "continue"),
        ("P=C:\\a;\\\nb=2", 1, "continue"),
        ("A=`a # b`", 1, "ambiguous"),
        ("# old Mac\rA=1\r", 1, "carriage return"),
    ]);
}

#[cfg(feature = "yaml")]
#[test]
fn one_of_several_documents_can_be_chosen() {
    let file = b"---\na: [1, {b: !x 2}]\n---\n---\na: 2\n---\ntext";
    let second = Format::Yaml.parse_document(file, 2);
    assert_eq!(second, Ok([("a".into(), "2".into())].into()));
    for (format, number) in [(Format::Yaml, 0), (Format::Yaml, 4), (Format::Env, 2)] {
        let error = format.parse_document(file, number).unwrap_err();
        assert!(error.to_string().contains("no document"), "{error}");
    }
}

#[test]
fn nested_json_becomes_flat_keys() {
    let file = r#"// comment
        {"db": {"hosts": ["a", {"b": true},], /* c */ "": "\ud83d\ude00//"},
         "none": [], "empty": {}, "dir/": {"$base64": "aGk="},}"#;
    #[rustfmt::skip]
    assert_parses(Format::Json, file, &[
        ("db/hosts/0", "a"), ("db/hosts/1/b", "true"), ("db/", "😀//"), ("none", "[]"),
        ("empty", "{}"), ("dir/", "hi"),
    ]);
    #[rustfmt::skip]
    assert_rejects(Format::Json, &[
        ("{\"a\": {\"b\": 1},\n\"a\": {\"c\": 1}}", 2, "duplicate key `a`, also on line 1"),
        ("{\"a\": {\"b\": 1},\n\"a/b\": 1}", 2, "duplicate key `a/b`"),
        ("{\"a\": 1\n\"b\": 2}", 2, "`,` or `}`"),
        ("{\n\"a\": yes}", 2, "double quotes"),
        ("{\n\"a\": \"C:\\dir\"}", 2, "invalid string"),
        ("{\"a\": {\"$base64\": \"?\"}}", 1, "base64"),
        ("{\"a\": 1,\n", 2, "end of the file"),
        ("{}\n{}", 2, "end of the file"),
        ("", 1, "end of the file"),
        ("[1]", 1, "top level"),
        (&"[".repeat(100_000), 1, "nested"),
    ]);
}

#[cfg(feature = "yaml")]
#[test]
fn nested_yaml_becomes_flat_keys() {
    let file = "---
base: &base {pool: 5, log: {level: info}}
prod:
  log: {file: a}  # replaces the merged map
  <<: [*base, {pool: 6, 01: !!str 2}]
hosts:
  - a
  -
omitted:
text: |
  a

  b
last: |
  c";
    #[rustfmt::skip]
    assert_parses(Format::Yaml, file, &[
        ("base/pool", "5"), ("base/log/level", "info"), ("prod/pool", "5"), ("prod/01", "2"),
        ("prod/log/file", "a"), ("hosts/0", "a"), ("hosts/1", ""), ("omitted", ""),
        ("text", "a\n\nb\n"), ("last", "c"),
    ]);
    assert_parses(Format::Yaml, "# nothing\n---\n", &[]);
    assert_parses(Format::Yaml, "a: &x\nb: *x\n---\n", &[("a", ""), ("b", "")]);
    #[rustfmt::skip]
    assert_rejects(Format::Yaml, &[
        ("a:\n  b: 1\na:\n  c: 1", 3, "duplicate key `a`, also on line 1"),
        ("a/0: 1\na:\n  - 2", 3, "duplicate key `a/0`"),
        ("a: 1\n---\nb: 2", 3, "second document"),
        ("a: 1\nb: !vault x", 2, "tag"),
        ("a: 1\nb: ! x", 2, "tag"),
        ("a: {{ template }}", 1, "must be text"),
        ("a: &a [*a]", 1, "alias"),
        ("a: {<<: 1}", 1, "merged"),
        ("a: 1\nb: c: d", 2, "mapping"),
        ("A=1", 1, "top level"),
        ("é: 1\ncolor: #f00\nb: 2", 2, "quote"),
        ("a:\n  color:\t#f00", 2, "quote"),
        ("a: &x #f00", 1, "quote"),
        ("a:\n  - b\n  - #f00\n  - c", 3, "quote"),
        ("a:\n- #f00", 2, "quote"),
    ]);
    let commented = "a: # none\n#b\nc: #d\n  e: 1 #f\ng:\n#h\ni:\n  -\n  #j\n";
    let expected = [("a", ""), ("c/e", "1"), ("g", ""), ("i/0", "")];
    assert_parses(Format::Yaml, commented, &expected);
}

#[cfg(feature = "yaml")]
#[test]
fn aliases_cannot_expand_without_bound() {
    let long = "x".repeat(1_000);
    for (link, levels, text) in [
        ("[*P, *P]", 40, "64 MiB"),
        ("{<<: [*P, *P]}", 40, "64 MiB"),
        ("[*P]", 1_000, "nested"),
    ] {
        let level = |n: usize| {
            format!(
                "k{n}: &k{n} {}\n",
                link.replace('P', &format!("k{}", n - 1))
            )
        };
        let levels = String::from_iter((1..levels).map(level));
        let file = format!("k0: &k0 {{{long}: 1}}\n{levels}");
        let error = Format::Yaml.parse(file.as_bytes()).unwrap_err();
        assert!(error.to_string().contains(text), "{link}: {error}");
    }
}

#[test]
fn the_file_name_implies_the_format() {
    for name in [".env", "a/.env.local", "PROD.ENV"] {
        assert_eq!(Format::of_path(name), Some(Format::Env));
    }
    assert_eq!(Format::of_path(".env.json"), Some(Format::Json));
    assert_eq!(Format::of_path("a.json/json"), None);
}

fn tricky_text() -> impl Strategy<Value = Bytes> {
    let word = prop_oneof![4 => select(SYNTAX), 1 => select(&FRAGILE[..])];
    vec(word, 0..6).prop_map(|words| words.concat().into())
}

fn any_text() -> impl Strategy<Value = Bytes> {
    let chars = vec(any::<char>(), 0..6).prop_map(|chars| String::from_iter(chars).into());
    let long = (990..1_100_usize).prop_map(|length| "k".repeat(length).into());
    prop_oneof![8 => tricky_text(), 4 => chars, 1 => long]
}

fn any_bytes() -> impl Strategy<Value = Bytes> {
    prop_oneof![3 => any_text(), 1 => vec(any::<u8>(), 0..6).prop_map(Bytes::from)]
}

fn round_trip(format: Format, entries: &Entries) -> Result<Entries, FormatError> {
    let file = format.write(entries)?;
    assert!(!file.contains(|c: char| c.is_control() && !matches!(c, '\n' | '\t')));
    Ok(format.parse(file.as_bytes()).expect(&file))
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 500,
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[cfg(feature = "yaml")]
    #[test]
    fn yaml_round_trips_all_entries(entries in btree_map(any_bytes(), any_bytes(), 0..6)) {
        let entries = Entries::from(entries);
        prop_assert_eq!(round_trip(Format::Yaml, &entries), Ok(entries));
    }

    #[test]
    fn json_round_trips_text_keys(entries in btree_map(any_text(), any_bytes(), 0..6)) {
        let entries = Entries::from(entries);
        prop_assert_eq!(round_trip(Format::Json, &entries), Ok(entries));
    }

    #[test]
    fn env_round_trips_text(
        mut entries in btree_map("[A-Za-z0-9_./:-]{1,6}".prop_map(Bytes::from), tricky_text(), 0..6)
    ) {
        // Escaped, this would look like a Windows path.
        entries.retain(|_, value| value.get(1..3) != Some(b":\r"));
        let entries = Entries::from(entries);
        prop_assert_eq!(round_trip(Format::Env, &entries), Ok(entries));
    }

    #[test]
    fn entries_are_written_exactly_or_not_at_all(key in any_bytes(), value in any_bytes()) {
        for entries in [[(key, "a".into())].into(), [("a".into(), value)].into()] {
            for format in FORMATS {
                prop_assert!(round_trip(*format, &entries).map_or(true, |read| read == entries));
            }
        }
    }

    #[test]
    fn no_file_causes_a_panic(start in select(&["", "a=", "a: ", "{\"a\":"][..]), rest in any_bytes()) {
        for format in FORMATS {
            format.parse(&[start.as_bytes(), &rest].concat()).ok();
        }
    }
}
