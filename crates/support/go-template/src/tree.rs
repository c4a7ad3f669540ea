//! A parsed template. A variable is its position among the variables in scope, and `$` is the first.

use std::collections::BTreeMap;

use crate::value::Value;

pub(crate) struct Template<'a> {
    pub body: Vec<Node<'a>>,
    /// The templates of `define` and `block`, by name.
    pub definitions: BTreeMap<String, Vec<Node<'a>>>,
}

pub(crate) enum Node<'a> {
    Text(&'a str),
    Action(Action<'a>),
    Branch(Box<Branch<'a>>),
    /// A call of the template with this name.
    Template(String, Expression<'a>),
    Break,
    Continue,
}

/// A pipeline, and the variables that get its value.
pub(crate) struct Action<'a> {
    pub variables: Vec<usize>,
    pub pipeline: Expression<'a>,
}

pub(crate) struct Branch<'a> {
    /// `if`, `range` or `with`.
    pub keyword: &'a str,
    /// The first condition, and one for each `else if` or `else with`.
    pub arms: Vec<Arm<'a>>,
    pub otherwise: Vec<Node<'a>>,
}

pub(crate) struct Arm<'a> {
    pub condition: Action<'a>,
    pub body: Vec<Node<'a>>,
}

pub(crate) enum Expression<'a> {
    Dot,
    Constant(Value),
    Variable(usize),
    Fields(Box<Expression<'a>>, Vec<&'a str>),
    Call(Call<'a>),
    /// Each call gets the value before it as its last argument.
    Pipe(Box<Expression<'a>>, Vec<Call<'a>>),
}

pub(crate) struct Call<'a> {
    pub function: &'a str,
    pub arguments: Vec<Expression<'a>>,
}
