//! Walks a template's tree, and counts the work.

use std::mem;

use crate::budget::Budget;
use crate::dialect::Dialect;
use crate::error::Result;
use crate::limits::{MAX_DEPTH, STEP};
use crate::output::Output;
use crate::tree::{Action, Arm, Branch, Call, Expression, Node, Template};
use crate::value::Value;
use crate::{builtins, docker};

pub(crate) fn run(
    template: &Template<'_>,
    dialect: Dialect<'_>,
    data: &Value,
    budget: &mut Budget,
) -> Result<String> {
    let mut interpreter = Interpreter {
        template,
        dialect,
        variables: vec![data.clone()],
        output: Output::default(),
        budget,
        depth: 0,
    };
    interpreter.list(&template.body, data)?;
    Ok(interpreter.output.finish())
}

#[derive(PartialEq)]
enum Flow {
    Next,
    Break,
    Continue,
}

struct Interpreter<'a> {
    template: &'a Template<'a>,
    dialect: Dialect<'a>,
    /// The variables of the template that is running.
    variables: Vec<Value>,
    output: Output,
    budget: &'a mut Budget,
    depth: usize,
}

impl Interpreter<'_> {
    fn spend(&mut self, work: usize) -> Result<()> {
        self.budget.spend_work(work)
    }

    fn list(&mut self, nodes: &[Node<'_>], dot: &Value) -> Result<Flow> {
        if self.depth > MAX_DEPTH {
            return Err(format!("nested more than {MAX_DEPTH} deep"));
        }
        self.spend(STEP)?;
        self.depth += 1;
        let mut flow = Flow::Next;
        for node in nodes {
            flow = self.node(node, dot)?;
            if flow != Flow::Next {
                break;
            }
        }
        self.depth -= 1;
        Ok(flow)
    }

    fn node(&mut self, node: &Node<'_>, dot: &Value) -> Result<Flow> {
        let before = self.output.bytes();
        match node {
            Node::Text(text) => self.output.push(text)?,
            Node::Action(action) => match self.action(action, dot)? {
                _ if !action.variables.is_empty() => {}
                Value::Missing => self.output.push("<no value>")?,
                value => self.output.print(&value)?,
            },
            Node::Branch(branch) => return self.branch(branch, dot),
            Node::Template(name, data) => {
                self.spend(name.len())?;
                let body = self.template.definitions.get(name);
                let body = body.ok_or_else(|| format!("template {name:?} not defined"))?;
                let data = self.evaluate(data, dot)?;
                let variables = mem::replace(&mut self.variables, vec![data.clone()]);
                self.list(body, &data)?;
                self.variables = variables;
                return Ok(Flow::Next);
            }
            Node::Break => return Ok(Flow::Break),
            Node::Continue => return Ok(Flow::Continue),
        }
        self.budget.spend_output(self.output.bytes() - before)?;
        Ok(Flow::Next)
    }

    fn action(&mut self, action: &Action<'_>, dot: &Value) -> Result<Value> {
        let value = self.evaluate(&action.pipeline, dot)?;
        for variable in &action.variables {
            self.set(*variable, value.clone());
        }
        Ok(value)
    }

    /// Sets a variable. A new one comes right after those in scope, so it leaves no gap.
    fn set(&mut self, variable: usize, value: Value) {
        match self.variables.get_mut(variable) {
            Some(known) => *known = value,
            None => self.variables.push(value),
        }
    }

    fn branch(&mut self, branch: &Branch<'_>, dot: &Value) -> Result<Flow> {
        for arm in &branch.arms {
            let value = self.action(&arm.condition, dot)?;
            match branch.keyword {
                "range" if self.range(arm, &value)? => return Ok(Flow::Next),
                "if" if value.is_true()? => return self.list(&arm.body, dot),
                "with" if value.is_true()? => return self.list(&arm.body, &value),
                _ => {}
            }
        }
        self.list(&branch.otherwise, dot)
    }

    /// Runs the body for each element. Returns whether there was any.
    fn range(&mut self, arm: &Arm<'_>, value: &Value) -> Result<bool> {
        let variables = &arm.condition.variables;
        let elements: Box<dyn Iterator<Item = (Value, Value)>> = match value {
            Value::Missing => return Ok(false),
            Value::Int(count) if variables.len() < 2 => {
                Box::new((0..*count).map(|n| (Value::Int(n), Value::Int(n))))
            }
            Value::List(items) => {
                let items = items.iter().cloned().map(Value::Text);
                Box::new((0..).map(Value::Int).zip(items))
            }
            Value::Map(entries) => {
                let keys = entries.keys().cloned().map(Value::Text);
                Box::new(keys.zip(entries.values().cloned().map(Value::Text)))
            }
            other => return Err(format!("range can't iterate over this {}", other.kind())),
        };
        let mut has_elements = false;
        for (key, element) in elements {
            has_elements = true;
            if let [first, _] = variables[..] {
                self.set(first, key);
            }
            if let Some(last) = variables.last() {
                self.set(*last, element.clone());
            }
            if self.list(&arm.body, &element)? == Flow::Break {
                break;
            }
        }
        Ok(has_elements)
    }

    fn evaluate(&mut self, expression: &Expression<'_>, dot: &Value) -> Result<Value> {
        self.spend(STEP)?;
        match expression {
            Expression::Dot => Ok(dot.clone()),
            Expression::Constant(value) => Ok(value.clone()),
            Expression::Variable(variable) => {
                let value = self.variables.get(*variable).cloned();
                value.ok_or_else(|| "undefined variable".into())
            }
            Expression::Fields(owner, names) => {
                let mut value = self.evaluate(owner, dot)?;
                for name in names {
                    value = self.field(&value, name)?;
                }
                Ok(value)
            }
            Expression::Call(call) => self.call(call, None, dot),
            Expression::Pipe(first, calls) => {
                let mut value = self.evaluate(first, dot)?;
                for call in calls {
                    value = self.call(call, Some(value), dot)?;
                }
                Ok(value)
            }
        }
    }

    fn field(&mut self, owner: &Value, name: &str) -> Result<Value> {
        self.spend(name.len())?;
        let unknown = || format!("can't evaluate field {name} in type {}", owner.kind());
        match owner {
            Value::Struct(fields) => {
                let found = fields.iter().find(|(known, _)| *known == name);
                found.map(|(_, value)| value.clone()).ok_or_else(unknown)
            }
            Value::Map(entries) => match (entries.get(name), self.dialect) {
                (Some(text), _) => Ok(Value::Text(text.clone())),
                (None, Dialect::LogTag) => Ok(Value::Missing),
                (None, _) => Err(format!("map has no entry for key {name:?}")),
            },
            _ => Err(unknown()),
        }
    }

    fn call(&mut self, call: &Call<'_>, piped: Option<Value>, dot: &Value) -> Result<Value> {
        let name = call.function;
        let mut arguments = Vec::new();
        for argument in &call.arguments {
            let value = self.evaluate(argument, dot)?;
            if (name == "and" && !value.is_true()?) || (name == "or" && value.is_true()?) {
                return Ok(value);
            }
            arguments.push(value);
        }
        arguments.extend(piped);
        self.spend(arguments.iter().map(size).sum())?;
        let result = if builtins::NAMES.contains(&name) {
            builtins::call(name, &arguments)
        } else {
            docker::call(self.dialect, name, &arguments)
        };
        let result = result.map_err(|error| format!("error calling {name}: {error}"))?;
        self.spend(STEP + size(&result))?;
        Ok(result)
    }
}

/// The work of reading or making a value. No function goes through the texts of a list or map without returning them.
fn size(value: &Value) -> usize {
    match value {
        Value::Text(text) => text.len(),
        Value::List(items) => items.len() * STEP,
        _ => 0,
    }
}
