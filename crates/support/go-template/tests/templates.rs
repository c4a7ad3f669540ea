#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use std::collections::BTreeMap;

use go_template::{Dialect, Value, check};
use proptest::prelude::*;

fn expand(source: &str, dialect: Dialect<'_>) -> Result<String, String> {
    let labels = [("tier", "front"), ("a.b", "<\"é\">")];
    let labels = BTreeMap::from(labels.map(|(key, value)| (key.to_owned(), value.to_owned())));
    let platform = Value::fields([("Architecture", "x86_64".into()), ("OS", "linux".into())]);
    let data = Value::fields([
        ("Slot", "1".into()),
        ("Labels", Value::map(&labels)),
        ("Args", Value::list(["a", "b", "c"])),
        ("Platform", platform),
        ("Created", Value::Opaque(Some("today".into()))),
        ("Path", Value::Opaque(None)),
    ]);
    go_template::expand(source, dialect, &data)
}

/// Each line has a template, ` => `, and the output.
fn assert_expands(dialect: Dialect<'_>, table: &str) {
    for line in table.trim().lines() {
        let (source, expected) = line.trim().split_once(" => ").unwrap();
        assert_eq!(expand(source, dialect).as_deref(), Ok(expected), "{source}");
    }
}

/// Each line has a template, ` => `, and a part of the error.
fn assert_refuses(dialect: Dialect<'_>, table: &str) {
    for line in table.trim().lines() {
        let (source, expected) = line.trim().split_once(" => ").unwrap();
        let result = expand(source, dialect);
        let is_refused = matches!(&result, Err(error) if error.contains(expected));
        assert!(is_refused, "{source}: {result:?}");
    }
}

#[test]
fn actions_give_the_results_of_go() {
    assert_expands(
        Dialect::Service,
        r#"
        plain }} text => plain }} text
        {{.Platform.OS}} {{$.Slot}} {{(.Platform).OS}} {{.Labels.tier}} => linux 1 linux front
        {{.Platform}} {{.Args}} {{.Created}} => {x86_64 linux} [a b c] today
        {{.Labels}} => map[a.b:<"é"> tier:front]
        a {{- 1 -}} b {{-1}} c => a1b -1 c
        a {{- /* one */}} b {{/* }} */ -}} c => a b c
        {{0x1f}} {{017}} {{0b11}} {{+0}} {{true}} => 31 15 3 0 true
        {{"\x41\101\u00e9\xc3\xa9\\\"}}"}}{{`\n`}} => AAéé\"}}\n
        {{if eq .Slot "2"}}a{{else if eq .Slot "0" "1"}}b{{else}}c{{end}} => b
        {{with ""}}a{{else with .Slot}}{{. | len}}{{end}} => 1
        {{range $i, $e := .Args}}{{$i}}{{$e}}{{.}}{{end}} => 0aa1bb2cc
        {{range $k, $v := .Labels}}{{$k}},{{end}}{{range $n := 2}}{{$n}}{{end}} => a.b,tier,01
        {{range 0}}a{{else}}{{.Slot}}{{end}} => 1
        {{range 9}}{{if eq . 1}}{{continue}}{{else if eq . 3}}{{break}}{{end}}{{.}}{{end}} => 02
        {{$a := 1}}{{if true}}{{$a := print $a 2}}{{$a}}{{end}},{{$a}} => 1 2,1
        {{$a := 1}}{{range .Args}}{{$b := .}}{{$a = $b}}{{end}}{{$c := 2}}{{$a}}{{$c}} => c2
        {{define "t"}}<{{.}}{{$}}>{{end}}{{template "t" .Slot}} => <11>
        {{define "t"}}{{.}}{{end}}{{template "t"}} => <no value>
        {{block "t" .Args}}{{if .}}{{template "t" slice . 1}}{{index . 0}}{{end}}{{end}} => cba
        "#,
    );
    let trimmed = expand("\u{a0}\r\n{{- `a\r` -}}\t\u{a0}", Dialect::Service);
    assert_eq!(trimmed.unwrap(), "\u{a0}a\u{a0}");
}

#[test]
fn functions_give_the_results_of_go() {
    assert_expands(
        Dialect::Service,
        r#"
        {{and 1 0 .Nope}} {{or 0 "a" .Nope}} {{"b" | or ""}} {{not .Args}} => 0 a b false
        {{lt 1 2}} {{le "b" "a"}} {{gt 1 1}} {{ge 1 1}} {{ne true false}} => true false false true true
        {{index .Labels "tier"}}|{{index .Labels "none"}}|{{index .Args 2}} => front||c
        {{index .Labels.tier}} {{index "abc" 1}} => front 98
        {{len "é"}} {{len .Labels}} {{slice "abcd" 1 3}} {{slice .Args 1}} => 2 2 bc [b c]
        {{print 1 2 "a" 3 .Args}} {{println 1 "a" | len}} => 1 2a3 [a b c] 4
        {{printf "%3s|%-3s|%03s|%.2s|%s|%%" "é" "a" .Slot "éèa" .Args}} =>   é|a  |001|éè|[a b c]|%
        {{printf "%04d|%-03d|%02x|%x|%v|%t" -5 5 10 "é" 1 true}} => -005|5  |0a|c3a9|1|true
        {{printf "%q" "é\"\n\x01\x7f"}} => "é\"\n\x01\x7f"
        {{index .Labels "a.b" | html}} {{urlquery "a b/" 1}} => &lt;&#34;é&#34;&gt; a+b%2F1
        {{js "<é'\n"}} => \u003Cé\'\u000A
        {{join "-" .Slot "a" .Labels.tier}} => 1-a-front
        "#,
    );
}

#[test]
fn log_tags_have_the_functions_of_dockerd() {
    assert_expands(
        Dialect::LogTag,
        r#"
        {{upper "aé"}} {{lower "AΣ"}} {{title "my_app-v2 x"}} => AÉ aσ My_app-V2 X
        {{truncate "éab" 3}} {{truncate "a" 9}} [{{pad "a" 1 2}}{{pad "" 1 2}}] => éa a [ a  ]
        {{join (split "/a/b" "/") "-"}} {{split "aé" ""}} {{len (split "" ",")}} => -a-b [a é] 1
        {{json .Labels}} {{json .Args}} => {"a.b":"<\"é\">","tier":"front"} ["a","b","c"]
        {{.Labels.none}} {{or .Labels.none "x"}} {{eq .Labels.none ""}} => <no value> x false
        "#,
    );
    assert_refuses(
        Dialect::LogTag,
        r#"
        {{upper 1}} => wrong or unsupported arguments (int)
        {{upper .Labels.none}} => wrong or unsupported arguments (nil)
        {{.Slot | truncate 2}} => wrong or unsupported arguments (int, string)
        {{join "-" "a"}} => wrong or unsupported arguments
        {{truncate "a" -1}} => -1 is negative
        {{truncate "é" 1}} => within a character
        {{upper "ß"}} => not supported
        {{title "é"}} => not supported
        {{json .}} => not supported
        "#,
    );
}

#[test]
fn only_payloads_look_up_secrets() {
    let lookup = |function: &str, name: &str| match name {
        "none" => Err("not found".to_owned()),
        _ => Ok(format!("{function}:{name}")),
    };
    let payload = Dialect::Payload(&lookup);
    assert_expands(payload, r#"{{secret "a"}} {{"B" | env}} => secret:a env:B"#);
    assert_refuses(payload, r#"{{config "none"}} => calling config: not found"#);
    assert_eq!(
        check("\n{{if false}}{{secret \"a\"}}{{end}}", Dialect::Service).unwrap_err(),
        "template: expansion:2: function \"secret\" not defined"
    );
}

#[test]
fn mistakes_and_unknown_features_are_refused() {
    assert_refuses(
        Dialect::Service,
        r#"
        {{.Slot => unclosed action
        {{if}} => missing value
        {{if true}}a => unexpected EOF
        a{{end}}b => unexpected {{end}}
        a{{else}}b => unexpected {{else}}
        {{range 1}}{{else if true}}{{end}} => unexpected 'i'
        {{ /* a */ }} => unexpected '/'
        {{/* a */ }} => comment ends before
        {{1-}} => unexpected '-'
        {{print "a""b"}} => unexpected '"'
        {{(print) 1}} => only a function
        {{1 | .Slot}} => only a function
        {{break}} => outside the body of a range
        {{$a = 1}} => undefined variable "$a"
        {{if true}}{{$a := 1}}{{end}}{{$a}} => undefined variable "$a"
        {{$a := 1}}{{define "t"}}{{$a}}{{end}} => undefined variable "$a"
        {{define "t"}}a{{end}}{{define "t"}}b{{end}} => multiple definition
        {{template "t"}} => template "t" not defined
        {{.Nope}} => can't evaluate field Nope
        {{.Labels.none}} => map has no entry for key "none"
        {{range .Platform}}{{end}} => can't iterate
        {{index .Platform "OS"}} => wrong or unsupported arguments
        {{eq .Slot 1}} => incompatible types
        {{upper "a"}} => function "upper" not defined
        {{1.5}} => unsupported number
        {{.5}} => unsupported number
        {{08}} => unsupported number
        {{'a'}} => unexpected
        {{"\d"}} => invalid escape
        {{"\xff"}} => not UTF-8
        {{slice "é" 1}} => within a character
        {{printf "%02d" .Slot}} => unsupported format %d
        {{printf "%#v" 1}} => unsupported format
        {{printf "%s"}} => too few arguments
        {{printf "a" 1}} => too many arguments
        {{printf "%q" "\u00a0"}} => not supported
        {{.Path}} => not supported
        {{.Created.Unix}} => can't evaluate field Unix
        "#,
    );
}

#[test]
fn each_limit_refuses_the_template_that_exceeds_it() {
    let big = r#"{{$a := pad "a" 999999 0}}"#;
    let nested = |n| format!("{}x{}", "{{if true}}".repeat(n), "{{end}}".repeat(n));
    let endless = r#"{{define "t"}}{{template "t"}}{{end}}{{template "t"}}"#;
    for (source, expected) in [
        ("a".repeat((1 << 20) + 1), "longer than 1048576"),
        (nested(101), "nested more"),
        (format!("{{{{{}", "(".repeat(50_000)), "nested more"),
        (endless.into(), "nested more"),
        ("{{$a := 1}}".repeat(256), "variables"),
        (format!("{big}{}", "{{$a}}".repeat(5)), "output is longer"),
        (r#"{{pad "a" 99999999999 0}}"#.into(), "output is longer"),
        (
            format!("{big}{{{{join (split \"abcdef\" \"\") $a}}}}"),
            "output is longer",
        ),
        (
            "{{$a := .Slot}}{{range 40}}{{$a = print $a $a}}{{end}}".into(),
            "too much work",
        ),
        ("{{range 1000000000}}{{end}}".into(), "too much work"),
        (
            format!("{big}{{{{range 99}}}}{{{{eq $a $a}}}}{{{{end}}}}"),
            "too much work",
        ),
        (
            format!("{big}{{{{split (print $a $a) \"\"}}}}"),
            "too many parts",
        ),
    ] {
        let error = expand(&source, Dialect::LogTag).unwrap_err();
        assert!(error.contains(expected), "{source:.80}: {error}");
    }
    assert_eq!(expand(&nested(100), Dialect::LogTag).unwrap(), "x");
}

#[test]
fn a_long_chain_of_else_if_is_not_nested() {
    let rows = (0..20_000).map(|n| format!("{{{{else if eq $n {n}}}}}row {n}"));
    let rows = String::from_iter(rows);
    let source = format!("{{{{if $n := 19999}}}}{{{{if false}}}}{rows}{{{{end}}}}{{{{end}}}}");
    assert_eq!(expand(&source, Dialect::Service).unwrap(), "row 19999");
}

#[test]
fn templates_share_the_source_the_work_and_the_output_of_a_budget() {
    let comment = format!("{{{{/*{}*/}}}}", " ".repeat(600));
    for (source, expected) in [
        (comment.as_str(), "together are longer than 1000 bytes"),
        ("{{range 150}}{{end}}", "too much work"),
        (r#"{{printf "%600s" ""}}"#, "output is longer than 1000"),
    ] {
        let mut budget = go_template::Budget::new(1000);
        let mut expand =
            || go_template::expand_within(source, Dialect::Service, &Value::Missing, &mut budget);
        expand().unwrap();
        let error = expand().unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

/// Blocks and parentheses both nest as deeply as they may, on the 2 MiB of stack that a runtime's thread has.
#[test]
fn the_deepest_template_fits_the_stack() {
    let operand = format!("{}1{}", "(print ".repeat(99), ")".repeat(99));
    let call = r#"{{template "t"}}"#;
    let source = format!("{{{{define \"t\"}}}}{{{{{operand}}}}}{call}{{{{end}}}}{call}");
    let thread = std::thread::Builder::new().stack_size(2 << 20);
    let result = thread.spawn(move || expand(&source, Dialect::Service));
    let error = result.unwrap().join().unwrap().unwrap_err();
    assert_eq!(error, "template: expansion: nested more than 100 deep");
}

const ACTIONS: &str = r#"(\{\{(if \.Slot|with \$a := \.Args|range \$a, \$b := \$\.Args|else|end|end|break|\$a := 1|\$b := 2|\$a = \.|\$a|\$b)\}\}|x){0,9}"#;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn text_without_actions_stays(text in "[^{]*") {
        prop_assert_eq!(expand(&text, Dialect::Service), Ok(text));
    }

    #[test]
    fn a_quoted_string_is_read_back(text in "[\\x00-\\x7fé€]{0,20}") {
        let escapes = String::from_iter(text.bytes().map(|byte| format!("\\x{byte:02x}")));
        let quoted = expand(&format!("{{{{printf \"%q\" \"{escapes}\"}}}}"), Dialect::Service);
        let source = format!("{{{{{}}}}}", quoted.unwrap());
        prop_assert_eq!(expand(&source, Dialect::Service), Ok(text));
    }

    #[test]
    fn a_checked_template_is_balanced_and_finds_its_variables(source in ACTIONS) {
        if check(&source, Dialect::Service).is_ok() {
            let count = |word| source.matches(word).count();
            prop_assert_eq!(count("if") + count("with") + count("range"), count("end"));
            if let Err(error) = expand(&source, Dialect::Service) {
                // Only the values show these two.
                let is_of_value = error.contains("can't evaluate field") || error.contains("printing this field");
                prop_assert!(is_of_value, "{}", error);
            }
        }
    }
}
