//! Turns a template into a tree, and checks its functions and variables.

use std::collections::BTreeMap;
use std::mem;

use crate::dialect::Dialect;
use crate::error::Result;
use crate::limits::{MAX_DEPTH, MAX_SOURCE, MAX_VARIABLES};
use crate::scanner::Scanner;
use crate::tree::{Action, Arm, Branch, Call, Expression, Node, Template};
use crate::value::Value;

pub(crate) fn parse<'a>(source: &'a str, dialect: Dialect<'a>) -> Result<Template<'a>> {
    let name = dialect.name();
    if source.len() > MAX_SOURCE {
        return Err(format!("template: {name}: longer than {MAX_SOURCE} bytes"));
    }
    let mut parser = Parser {
        input: Scanner::new(source),
        dialect,
        variables: vec![""],
        is_in_loop: false,
        depth: 0,
        definitions: BTreeMap::new(),
    };
    let body = parser
        .list_until(End::Source)
        .map_err(|error| format!("template: {name}:{}: {error}", parser.input.line()))?;
    let definitions = parser.definitions;
    Ok(Template { body, definitions })
}

/// The end of a list of nodes.
#[derive(Clone, Copy, PartialEq)]
enum End {
    Source,
    Block,
    /// The keyword `else`. The rest of its action has not been read.
    Else,
}

struct Parser<'a> {
    input: Scanner<'a>,
    dialect: Dialect<'a>,
    /// The names in scope, without their `$`.
    variables: Vec<&'a str>,
    is_in_loop: bool,
    depth: usize,
    definitions: BTreeMap<String, Vec<Node<'a>>>,
}

impl<'a> Parser<'a> {
    fn nested<T>(&mut self, parse: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        if self.depth == MAX_DEPTH {
            return Err(format!("nested more than {MAX_DEPTH} deep"));
        }
        self.depth += 1;
        let parsed = parse(self)?;
        self.depth -= 1;
        Ok(parsed)
    }

    fn list_until(&mut self, expected: End) -> Result<Vec<Node<'a>>> {
        match self.list()? {
            (nodes, end) if end == expected => Ok(nodes),
            (_, End::Source) => Err("unexpected EOF".into()),
            (_, End::Block) => Err("unexpected {{end}}".into()),
            (_, End::Else) => Err("unexpected {{else}}".into()),
        }
    }

    fn list(&mut self) -> Result<(Vec<Node<'a>>, End)> {
        let mut nodes = Vec::new();
        while let Some(text) = self.input.text() {
            if !text.is_empty() {
                nodes.push(Node::Text(text));
            }
            if self.input.eat("/*") {
                self.input.comment()?;
                continue;
            }
            self.input.skip_space();
            match self.input.peek_name() {
                "end" => {
                    self.input.name()?;
                    self.input.close()?;
                    return Ok((nodes, End::Block));
                }
                "else" => {
                    self.input.name()?;
                    return Ok((nodes, End::Else));
                }
                "define" if self.depth == 0 => {
                    let name = self.template_name()?;
                    self.input.close()?;
                    self.define(name)?;
                }
                keyword => nodes.push(self.node(keyword)?),
            }
        }
        nodes.push(Node::Text(mem::take(&mut self.input.rest)));
        Ok((nodes, End::Source))
    }

    /// Parses an action that begins with `keyword`, and its body if it has one.
    fn node(&mut self, keyword: &str) -> Result<Node<'a>> {
        match keyword {
            "if" | "range" | "with" => self.nested(Self::branch),
            "template" | "block" => {
                let name = self.template_name()?;
                self.input.skip_space();
                let data = if keyword == "template" && self.input.is_at_end_of_command() {
                    Expression::Constant(Value::Missing)
                } else {
                    self.pipeline()?
                };
                self.input.close()?;
                if keyword == "block" {
                    self.define(name.clone())?;
                }
                Ok(Node::Template(name, data))
            }
            "break" | "continue" if !self.is_in_loop => {
                Err(format!("{keyword} outside the body of a range"))
            }
            "break" | "continue" => {
                self.input.name()?;
                self.input.close()?;
                let is_break = keyword == "break";
                Ok(if is_break {
                    Node::Break
                } else {
                    Node::Continue
                })
            }
            _ => Ok(Node::Action(self.action(1)?)),
        }
    }

    /// Reads a keyword and the name after it.
    fn template_name(&mut self) -> Result<String> {
        self.input.name()?;
        self.input.skip_space();
        self.input.string()
    }

    /// Parses the body of a named template, which sees no variable of its surroundings.
    fn define(&mut self, name: String) -> Result<()> {
        let variables = mem::replace(&mut self.variables, vec![""]);
        let is_in_loop = mem::take(&mut self.is_in_loop);
        let body = self.nested(|parser| parser.list_until(End::Block))?;
        self.variables = variables;
        self.is_in_loop = is_in_loop;
        if name == self.dialect.name() || self.definitions.contains_key(&name) {
            return Err(format!("multiple definition of template {name:?}"));
        }
        self.definitions.insert(name, body);
        Ok(())
    }

    /// Parses a block. An `else if` or `else with` shares its `end`, and takes no further stack.
    fn branch(&mut self) -> Result<Node<'a>> {
        let keyword = self.input.name()?;
        let is_range = keyword == "range";
        let outer_variables = self.variables.len();
        let was_in_loop = self.is_in_loop;
        let mut arms = Vec::new();
        let otherwise = loop {
            let condition = self.action(if is_range { 2 } else { 1 })?;
            let shared_variables = self.variables.len();
            self.is_in_loop = was_in_loop || is_range;
            let (body, end) = self.list()?;
            self.variables.truncate(shared_variables);
            arms.push(Arm { condition, body });

            // In the `else` of a range, Go's `break` and `continue` disagree on the loop that they mean.
            self.is_in_loop = was_in_loop && !is_range;
            match end {
                End::Source => return Err("unexpected EOF".into()),
                End::Block => break Vec::new(),
                End::Else => {}
            }
            self.input.skip_space();
            if is_range || self.input.peek_name() != keyword {
                self.input.close()?;
                break self.list_until(End::Block)?;
            }
            self.input.name()?;
        };
        self.variables.truncate(outer_variables);
        self.is_in_loop = was_in_loop;
        Ok(Node::Branch(Box::new(Branch {
            keyword,
            arms,
            otherwise,
        })))
    }

    /// Parses a pipeline that sets at most `most` variables, and the closing delimiter.
    fn action(&mut self, most: usize) -> Result<Action<'a>> {
        let (names, declares) = self.targets(most)?;
        let pipeline = self.pipeline()?;
        self.input.close()?;
        let mut variables = Vec::new();
        for name in names {
            if declares {
                self.variables.push(name);
            }
            variables.push(self.variable(name)?);
        }
        if self.variables.len() > MAX_VARIABLES {
            return Err(format!("more than {MAX_VARIABLES} variables"));
        }
        Ok(Action {
            variables,
            pipeline,
        })
    }

    /// Reads `$a :=`, `$a =` or `$a, $b :=` if that comes next. Returns the names, and whether they are declared here.
    fn targets(&mut self, most: usize) -> Result<(Vec<&'a str>, bool)> {
        let mut ahead = self.input;
        let mut names = Vec::new();
        ahead.skip_space();
        while names.len() < most && ahead.eat("$") {
            names.push(ahead.name()?);
            ahead.skip_space();
            let declares = ahead.eat(":=");
            if declares || ahead.eat("=") {
                self.input = ahead;
                return Ok((names, declares));
            }
            if !ahead.eat(",") {
                break;
            }
            ahead.skip_space();
        }
        Ok((Vec::new(), false))
    }

    fn variable(&self, name: &str) -> Result<usize> {
        let position = self.variables.iter().rposition(|known| *known == name);
        position.ok_or_else(|| format!("undefined variable \"${name}\""))
    }

    fn pipeline(&mut self) -> Result<Expression<'a>> {
        let first = self.command()?;
        let mut calls = Vec::new();
        while self.input.eat("|") {
            let Expression::Call(call) = self.command()? else {
                return Err("only a function can follow |".into());
            };
            calls.push(call);
        }
        // Even without calls, this keeps `(print) 1` from passing for a call of `print`.
        Ok(Expression::Pipe(Box::new(first), calls))
    }

    fn command(&mut self) -> Result<Expression<'a>> {
        self.input.skip_space();
        if self.input.is_at_end_of_command() {
            return Err("missing value for command".into());
        }
        let mut command = self.operand()?;
        while self.input.skip_space() && !self.input.is_at_end_of_command() {
            let argument = self.operand()?;
            let Expression::Call(call) = &mut command else {
                return Err("only a function can take arguments".into());
            };
            call.arguments.push(argument);
        }
        Ok(command)
    }

    fn operand(&mut self) -> Result<Expression<'a>> {
        match self.input.rest.chars().next() {
            Some('"' | '`') => Ok(Expression::Constant(self.input.string()?.into())),
            Some('0'..='9' | '-' | '+') => {
                Ok(Expression::Constant(Value::Int(self.input.integer()?)))
            }
            Some('.') => {
                let mut ahead = self.input;
                ahead.eat(".");
                if !ahead.name()?.is_empty() {
                    return self.fields(Expression::Dot);
                }
                self.input = ahead;
                Ok(Expression::Dot)
            }
            Some('$') => {
                self.input.eat("$");
                let name = self.input.name()?;
                let variable = self.variable(name)?;
                self.fields(Expression::Variable(variable))
            }
            Some('(') => {
                self.input.eat("(");
                let pipeline = self.nested(Self::pipeline)?;
                if !self.input.eat(")") {
                    return Err("unclosed left paren".into());
                }
                self.fields(pipeline)
            }
            _ => self.word(),
        }
    }

    fn word(&mut self) -> Result<Expression<'a>> {
        match self.input.name()? {
            "" => Err(self.input.unexpected()),
            "true" => Ok(Expression::Constant(Value::Bool(true))),
            "false" => Ok(Expression::Constant(Value::Bool(false))),
            word @ ("nil" | "call") => Err(format!("{word} is not supported")),
            function if self.dialect.has_function(function) => Ok(Expression::Call(Call {
                function,
                arguments: Vec::new(),
            })),
            other => Err(format!("function {other:?} not defined")),
        }
    }

    /// Parses the `.A.B` that may follow `owner`.
    fn fields(&mut self, owner: Expression<'a>) -> Result<Expression<'a>> {
        let mut names = Vec::new();
        while self.input.eat(".") {
            let name = self.input.name()?;
            if !name.starts_with(|c: char| c.is_alphabetic() || c == '_') {
                return Err(format!("bad field or unsupported number: .{name}"));
            }
            names.push(name);
        }
        Ok(Expression::Fields(Box::new(owner), names))
    }
}
