//! Derives a [`Shortcut`] from a simple script.
//!
//! The script is evaluated once for each [`Case`], with symbols for its arguments and for what it
//! learns about its key. It has a shortcut if it sends one write in exactly the cases in which the
//! shard would apply that write. Each function returns `None` at anything else.

use std::cmp::Ordering::{Equal, Greater, Less};
use std::ops::ControlFlow::{self, Break, Continue};

use resp::shortcut::{Case, Operand, Template, is_exact};
use resp::{Reply, Shortcut};

use super::{Call, Expression, Operator, Program, Statement, Value};
use crate::compile::SCRIPT_CHUNK;

/// A value during the evaluation.
#[derive(Clone, PartialEq)]
enum Symbol {
    Known(Value),
    /// `KEYS[1]`.
    Key,
    /// An element of `ARGV`, as text or converted to a number.
    Text(usize),
    Number(usize),
    /// The value of the key, which exists.
    Stored,
    /// The result of the addition.
    Sum,
}

/// The script's first command.
#[derive(Clone, PartialEq)]
enum First {
    Get,
    /// An addition, and its line.
    Count(Template, usize),
}

/// The facts that all cases must agree on.
#[derive(Default)]
struct Findings {
    arguments: usize,
    numbers: Vec<usize>,
    first: Option<First>,
    write: Option<Template>,
    expected: Option<Operand>,
    limit: Option<Operand>,
}

struct Run<'a> {
    findings: &'a mut Findings,
    case: Case,
    variables: Vec<Symbol>,
    commands: usize,
}

impl Program {
    /// Returns the script's shortcut, if it has one. `sha` is its digest, which appears in errors.
    pub(crate) fn shortcut(&self, sha: &str) -> Option<Shortcut> {
        let (mut findings, mut runs) = (Findings::default(), Vec::new());
        let present = [Equal, Less, Greater]
            .into_iter()
            .flat_map(|it| [true, false].map(|is_expected| Case::Present(is_expected, it)));
        for case in present.chain([Case::Absent]) {
            if case == Case::Absent && findings.first != Some(First::Get) {
                break;
            }
            let variables = vec![Symbol::Known(Value::Nil); self.variables];
            let mut run = Run { findings: &mut findings, case, variables, commands: 0 };
            let reply = run.block(&self.body)?.break_value().unwrap_or(Some(Reply::Null));
            runs.push((case, run.commands, reply));
        }
        let Findings { arguments, numbers, first, write, expected, limit } = findings;
        let writes = |case| matches!(case, Case::Present(is_expected, _) if is_expected || expected.is_none());
        runs.iter()
            .all(|(case, commands, _)| *commands == 1 + usize::from(writes(*case)))
            .then_some(())?;
        let count = match first? {
            First::Get => None,
            First::Count(template, line) => {
                Some((template, format!(" script: {sha}, on {SCRIPT_CHUNK}:{line}.").into()))
            }
        };
        let replies = runs.into_iter().map(|(case, _, reply)| (case, reply)).collect();
        Some(Shortcut { arguments, numbers, count, expected, write: write?, limit, replies })
    }
}

/// Records a finding. Returns `None` if another one was made before.
fn agree<T: PartialEq>(finding: &mut Option<T>, new: T) -> Option<()> {
    finding.as_ref().is_none_or(|known| *known == new).then(|| *finding = Some(new))
}

impl Run<'_> {
    /// Evaluates a block. It breaks with the script's reply, or with `None` if that is the sum.
    fn block(&mut self, block: &[Statement]) -> Option<ControlFlow<Option<Reply>>> {
        for statement in block {
            match statement {
                Statement::Assign(variable, value) => {
                    self.variables[*variable] = self.value(value)?
                }
                Statement::Evaluate(command) => drop(self.value(command)?),
                Statement::If(condition, then, otherwise) => {
                    let branch = if self.value(condition)?.is_true() { then } else { otherwise };
                    if let Break(reply) = self.block(branch)? {
                        return Some(Break(reply));
                    }
                }
                Statement::Return(value) => {
                    return match self.value(value)? {
                        Symbol::Known(value) => Some(Break(Some(value.into_reply()))),
                        Symbol::Sum => Some(Break(None)),
                        _ => None,
                    };
                }
            }
        }
        Some(Continue(()))
    }

    fn value(&mut self, expression: &Expression) -> Option<Symbol> {
        Some(match expression {
            Expression::Constant(value) => Symbol::Known(value.clone()),
            Expression::Variable(variable) => self.variables[*variable].clone(),
            Expression::Key(at) => (*at == 0).then_some(Symbol::Key)?,
            Expression::Argument(at) => {
                self.findings.arguments = self.findings.arguments.max(at + 1);
                Symbol::Text(*at)
            }
            Expression::Not(operand) => {
                Symbol::Known(Value::Boolean(!self.value(operand)?.is_true()))
            }
            Expression::ToNumber(operand) => match self.value(operand)? {
                Symbol::Known(value) => Symbol::Known(value.into_number()?),
                Symbol::Text(at) => {
                    self.findings
                        .numbers
                        .extend((!self.findings.numbers.contains(&at)).then_some(at));
                    Symbol::Number(at)
                }
                number @ (Symbol::Number(_) | Symbol::Sum) => number,
                Symbol::Key | Symbol::Stored => return None,
            },
            Expression::Binary(operator, operands) => self.binary(*operator, operands)?,
            Expression::Command(call) => self.command(call)?,
        })
    }

    fn binary(&mut self, operator: Operator, [left, right]: &[Expression; 2]) -> Option<Symbol> {
        let left = self.value(left)?;
        if let (Operator::Or, true) | (Operator::And, false) = (operator, left.is_true()) {
            return Some(left);
        }
        let holds = match (operator, left, self.value(right)?) {
            (Operator::Or | Operator::And, _, right) => return Some(right),
            (_, Symbol::Known(left), Symbol::Known(right)) => {
                return operator.apply(left, right).map(Symbol::Known);
            }
            (Operator::Equal, left, right) => self.are_equal(left, right)?,
            (Operator::Unequal, left, right) => !self.are_equal(left, right)?,
            (Operator::Order(holds), Symbol::Sum, limit) => holds(&self.sum_minus(limit)?, &0),
            (Operator::Order(holds), limit, Symbol::Sum) => holds(&0, &self.sum_minus(limit)?),
            _ => return None,
        };
        Some(Symbol::Known(Value::Boolean(holds)))
    }

    fn are_equal(&mut self, left: Symbol, right: Symbol) -> Option<bool> {
        let expected = match (left, right) {
            (Symbol::Known(Value::Nil | Value::Boolean(_)), _)
            | (_, Symbol::Known(Value::Nil | Value::Boolean(_))) => return Some(false),
            (Symbol::Stored, other) | (other, Symbol::Stored) => other.into_text()?,
            (Symbol::Sum, other) | (other, Symbol::Sum) => other.into_number()?,
            _ => return None,
        };
        agree(&mut self.findings.expected, expected)?;
        Some(matches!(self.case, Case::Present(true, _)))
    }

    /// The sign of the sum's difference from a limit.
    fn sum_minus(&mut self, limit: Symbol) -> Option<i64> {
        agree(&mut self.findings.limit, limit.into_number()?)?;
        if let Case::Present(_, order) = self.case { Some(order as i64) } else { None }
    }

    fn command(&mut self, call: &Call) -> Option<Symbol> {
        let words: Option<Vec<_>> = call.words.iter().map(|it| self.value(it)).collect();
        let (name, operand) = match &words?[..] {
            [Symbol::Known(Value::Text(name)), Symbol::Key] => (name.to_ascii_lowercase(), None),
            [Symbol::Known(Value::Text(name)), Symbol::Key, it] => (
                name.to_ascii_lowercase(),
                Some(it.clone().into_text().or_else(|| it.clone().into_number())?),
            ),
            _ => return None,
        };
        self.commands += 1;
        let template = Template { name, operand };
        match (self.commands, &template.name[..], &template.operand) {
            (1, b"get", None) => {
                agree(&mut self.findings.first, First::Get)?;
                Some(if self.case == Case::Absent {
                    Symbol::Known(Value::Boolean(false))
                } else {
                    Symbol::Stored
                })
            }
            // An addition can fail, and the script must then end.
            (1, b"incr" | b"decr", None) | (1, b"incrby" | b"decrby", Some(_))
                if !call.is_protected =>
            {
                agree(&mut self.findings.first, First::Count(template, call.line))
                    .map(|()| Symbol::Sum)
            }
            // The key exists, so each of these returns 1.
            (2, b"del" | b"unlink", None) | (2, b"expire" | b"pexpire", Some(_)) => {
                agree(&mut self.findings.write, template).map(|()| Symbol::Known(Value::Integer(1)))
            }
            _ => None,
        }
    }
}

impl Symbol {
    fn is_true(&self) -> bool {
        !matches!(self, Symbol::Known(value) if !value.is_true())
    }

    fn into_text(self) -> Option<Operand> {
        match self {
            Symbol::Known(Value::Text(text)) => Some(Operand::Text(text)),
            Symbol::Text(at) => Some(Operand::Argument(at)),
            _ => None,
        }
    }

    fn into_number(self) -> Option<Operand> {
        match self {
            Symbol::Known(Value::Integer(number)) if is_exact(number) => {
                Some(Operand::Text(number.to_string().into()))
            }
            Symbol::Number(at) => Some(Operand::Argument(at)),
            _ => None,
        }
    }
}
