//! Go's template language with limits, so that no user's template can hang or crash the daemon.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use gotmpl::parse::{BranchNode, Expr, ListNode, Node, PipeNode};
use gotmpl::{MissingKey, Template, TemplateError, Value};

/// Maximum size in bytes of a template's output, and of what its functions return in total.
const MAX_TEXT: usize = 4 << 20;
/// Maximum number of actions. Those of a called template count for each call.
const MAX_ACTIONS: usize = 100_000;
/// Maximum nesting of blocks and template calls.
const MAX_DEPTH: usize = 100;
/// Maximum number of iterations of all `range` actions together.
const MAX_ITERATIONS: u64 = 10_000;
/// Maximum number of formats in one `printf`. Each can request 64 KiB of padding.
const MAX_FORMATS: usize = 64;

/// Go's functions that return text. Repeated calls could double its length each time, so their output is limited.
const TEXT: [&str; 6] = ["html", "js", "print", "printf", "println", "urlquery"];
const OTHERS: [&str; 14] = [
    "and", "call", "eq", "ge", "gt", "index", "join", "le", "len", "lt", "ne", "not", "or", "slice",
];

/// A function that takes and returns a string.
pub type Function = Arc<dyn Fn(&str) -> Result<String, String> + Send + Sync>;

/// Parses a template. It can call `functions` as well as Go's and SwarmKit's `join`.
pub fn parse(text: &str, functions: &[(&'static str, Function)]) -> Result<Template, String> {
    let left = Arc::new(AtomicUsize::new(MAX_TEXT));
    let mut template = Template::new("expansion")
        .missing_key(MissingKey::Error)
        .max_range_iters(MAX_ITERATIONS)
        .func("index", index)
        .func("join", limited(left.clone(), join));
    for name in TEXT {
        template = template.func(name, limited(left.clone(), move |args| builtin(name, args)));
    }
    for (name, function) in functions.iter().cloned() {
        template = template.func(name, move |args| match args {
            [Value::String(argument)] => match function(argument) {
                Ok(text) => Ok(text.into()),
                Err(error) => Err(failed(format!("error calling {name}: {error}"))),
            },
            _ => Err(failed(format!("{name} takes one string"))),
        });
    }
    let template = template.parse(text).map_err(|e| e.to_string())?;
    let mut checker = Checker {
        template: &template,
        functions: functions.iter().map(|(name, _)| *name).collect(),
        actions: MAX_ACTIONS,
    };
    if let Some(body) = template.lookup("expansion") {
        checker.list(body, MAX_DEPTH)?;
    }
    Ok(template)
}

pub fn execute(template: &Template, data: &Value) -> Result<String, String> {
    let mut output = Output(String::new());
    match template.execute_fmt(&mut output, data) {
        Ok(()) => Ok(output.0),
        Err(TemplateError::Write) => Err(too_long().to_string()),
        Err(error) => Err(format!("template: expansion: {error}")),
    }
}

fn failed(text: impl Into<String>) -> TemplateError {
    TemplateError::Exec(text.into())
}

fn too_long() -> TemplateError {
    failed(format!("template output is longer than {MAX_TEXT} bytes"))
}

/// Output with a limited size.
struct Output(String);

impl fmt::Write for Output {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        if self.0.len() + text.len() > MAX_TEXT {
            return Err(fmt::Error);
        }
        self.0.push_str(text);
        Ok(())
    }
}

/// Limits the total output of a function's calls to the `left` bytes.
fn limited(
    left: Arc<AtomicUsize>,
    function: impl Fn(&[Value]) -> gotmpl::Result<Value> + Send + Sync,
) -> impl Fn(&[Value]) -> gotmpl::Result<Value> + Send + Sync {
    move |args| {
        let size = |value: &Value| match value {
            Value::String(text) => text.len(),
            other => other.to_string().len(),
        };
        let mut before = left.load(Ordering::Relaxed);
        for arg in args {
            before = before.checked_sub(size(arg)).ok_or_else(too_long)?;
        }
        let made = function(args)?;
        let spend = |left: usize| left.checked_sub(size(&made));
        left.try_update(Ordering::Relaxed, Ordering::Relaxed, spend)
            .map_err(|_| too_long())?;
        Ok(made)
    }
}

/// Calls one of Go's functions.
fn builtin(name: &str, args: &[Value]) -> gotmpl::Result<Value> {
    if let ("printf", Some(Value::String(format))) = (name, args.first())
        && format.matches('%').count() > MAX_FORMATS
    {
        return Err(failed(format!(
            "printf with more than {MAX_FORMATS} formats"
        )));
    }
    let operands: String = (0..args.len()).map(|n| format!(" (index . {n})")).collect();
    let call = Template::new(name).parse(&format!("{{{{{name}{operands}}}}}"))?;
    Ok(call.execute_to_string(&args.to_vec().into())?.into())
}

/// Go's `index`, which returns an empty string for a missing key.
fn index(args: &[Value]) -> gotmpl::Result<Value> {
    let (first, keys) = args
        .split_first()
        .ok_or_else(|| failed("index needs a value"))?;
    let found = keys
        .iter()
        .try_fold(first.clone(), |value, key| value.index(key))?;
    Ok(match found {
        Value::Nil => "".into(),
        found => found,
    })
}

/// SwarmKit's `join`, whose first argument is the separator.
fn join(args: &[Value]) -> gotmpl::Result<Value> {
    let texts: Option<Vec<&str>> = args.iter().map(Value::as_str).collect();
    match texts.as_deref() {
        Some([separator, texts @ ..]) => Ok(texts.join(separator).into()),
        _ => Err(failed("join takes a separator and strings")),
    }
}

/// Finds errors that Go reports before it executes a template, and templates that would never end.
struct Checker<'a> {
    template: &'a Template,
    functions: Vec<&'static str>,
    /// Number of further actions that are allowed.
    actions: usize,
}

impl Checker<'_> {
    fn list(&mut self, list: &ListNode, depth: usize) -> Result<(), String> {
        let deeper = depth.checked_sub(1).ok_or(
            "template: expansion: a template calls itself, or blocks are nested too deeply",
        )?;
        for node in &list.nodes {
            self.actions = self
                .actions
                .checked_sub(1)
                .ok_or("template: expansion: too many actions")?;
            match node {
                Node::List(list) => self.list(list, deeper)?,
                Node::Action(action) => self.pipe(&action.pipe)?,
                Node::If(branch) | Node::Range(branch) | Node::With(branch) => {
                    self.branch(branch, deeper)?;
                }
                Node::Template(call) => {
                    call.pipe.iter().try_for_each(|pipe| self.pipe(pipe))?;
                    let body = self.template.lookup(&call.name).ok_or_else(|| {
                        format!("template: expansion: template {:?} not defined", call.name)
                    })?;
                    self.list(body, deeper)?;
                }
                Node::Text(_) | Node::Define(_) | Node::Break(_) | Node::Continue(_) => {}
            }
        }
        Ok(())
    }

    fn branch(&mut self, branch: &BranchNode, depth: usize) -> Result<(), String> {
        self.pipe(&branch.pipe)?;
        self.list(&branch.body, depth)?;
        branch
            .else_body
            .iter()
            .try_for_each(|list| self.list(list, depth))
    }

    fn pipe(&self, pipe: &PipeNode) -> Result<(), String> {
        let mut expressions = pipe.commands.iter().flat_map(|command| &command.args);
        expressions.try_for_each(|expression| self.expression(expression))
    }

    fn expression(&self, expression: &Expr) -> Result<(), String> {
        match expression {
            Expr::Pipe(_, pipe) => self.pipe(pipe),
            Expr::Chain(_, inner, _) => self.expression(inner),
            Expr::Identifier(position, name) => {
                let mut known = TEXT.iter().chain(&OTHERS).chain(&self.functions);
                match known.any(|known| known == name) {
                    true => Ok(()),
                    false => Err(format!(
                        "template: expansion:{}: function {:?} not defined",
                        position.line,
                        name.as_str()
                    )),
                }
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expand(text: &str) -> Result<String, String> {
        let data = gotmpl::tmap! { "Labels" => gotmpl::tmap! { "tier" => "front" }, "Slot" => "1" };
        execute(&parse(text, &[])?, &data)
    }

    #[test]
    fn templates_are_expanded_like_go_s() {
        for (text, expected) in [
            ("plain }} text", "plain }} text"),
            ("{{if eq .Slot \"1\"}}first{{else}}other{{end}}", "first"),
            (
                "{{index .Labels \"tier\"}}|{{index .Labels \"none\"}}|",
                "front||",
            ),
            ("{{join \"-\" .Slot \"a\" .Labels.tier}}", "1-a-front"),
            (
                "{{range $k, $v := .Labels}}{{$k}}={{$v}}{{end}}",
                "tier=front",
            ),
            (
                "{{printf \"%3s|%q\" .Slot \"a\"}} {{print 1 2}}",
                "  1|\"a\" 1 2",
            ),
            (
                "{{define \"t\"}}<{{.}}>{{end}}{{template \"t\" .Slot}}",
                "<1>",
            ),
            (
                "{{- /* nothing */ -}} {{with .Slot}}{{. | len}}{{end}}",
                "1",
            ),
        ] {
            assert_eq!(expand(text).as_deref(), Ok(expected), "{text}");
        }
        for (text, expected) in [
            ("{{.Slot", "unclosed action"),
            ("{{.Nope}}", "no entry for key: Nope"),
            ("{{.Labels.none}}", "no entry for key: none"),
            (
                "{{if false}}{{nope}}{{end}}",
                "function \"nope\" not defined",
            ),
            (
                "{{if false}}{{template \"t\"}}{{end}}",
                "template \"t\" not defined",
            ),
            ("{{if}}", "empty command"),
        ] {
            let error = expand(text).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn templates_that_need_too_much_time_or_memory_are_refused() {
        let twice = "{{$a = print $a $a}}".repeat(60);
        let calls: String = (0..60)
            .map(|n| format!("{{{{define \"t{n}\"}}}}{{{{template \"t{0}\"}}}}{{{{template \"t{0}\"}}}}{{{{end}}}}", n + 1))
            .collect();
        for text in [
            format!("{{{{$a := \"aaaa\"}}}}{twice}"),
            format!("{{{{$a := \"\\\\\"}}}}{}", "{{$a = js $a}}".repeat(60)),
            format!("{{{{printf \"{}\" 1}}}}", "%65535d".repeat(1000)),
            format!("{calls}{{{{define \"t60\"}}}}{{{{end}}}}{{{{template \"t0\"}}}}"),
            "{{define \"t\"}}{{template \"t\"}}{{end}}{{template \"t\"}}".into(),
            "{{range 1000000000}}{{end}}".into(),
            "{{range 9999}}{{printf \"%9999d\" .}}{{end}}".into(),
            "{{if true}}".repeat(5000),
            format!("{{{{{}}}}}", "(".repeat(50_000)),
        ] {
            assert!(expand(&text).is_err(), "{text:.80}");
        }
        let deep = |n: usize| format!("{}x{}", "{{if true}}".repeat(n), "{{end}}".repeat(n));
        assert_eq!(expand(&deep(90)).as_deref(), Ok("x"));
    }
}
