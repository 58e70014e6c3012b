//! The parser of simple scripts. Each of its functions returns `None` if the script is invalid or
//! not simple.

use bytes::Bytes;

use super::{Call, Expression, Operator, Program, Statement, Value, tokens};

/// Lua's keywords, and the globals that a variable must not hide.
const RESERVED: &str = "and break do else elseif end false for function if in local nil not or repeat return then \
    true until while ARGV KEYS redis server tonumber";
/// The precedence of `not` and of negation.
const UNARY: u8 = 6;
const SUBTRACT: Operator = Operator::Arithmetic(i64::checked_sub);

impl Program {
    /// Parses a script, or returns `None` if it is not simple.
    pub(crate) fn parse(source: &[u8]) -> Option<Program> {
        let tokens = tokens::split(source)?;
        let mut parser = Parser { source, rest: &tokens, scope: Vec::new(), variables: 0 };
        let body = parser.block().filter(|_| parser.rest.is_empty())?;
        Some(Program { body, variables: parser.variables })
    }
}

struct Parser<'a> {
    source: &'a [u8],
    rest: &'a [&'a [u8]],
    /// The name and the number of each visible variable, in the order of declaration.
    scope: Vec<(&'a [u8], usize)>,
    variables: usize,
}

impl<'a> Parser<'a> {
    fn block(&mut self) -> Option<Vec<Statement>> {
        let (outer, mut block) = (self.scope.len(), Vec::new());
        while !self.is_at_end_of_block() {
            if matches!(block.last(), Some(Statement::Return(_))) {
                return None;
            }
            block.push(self.statement()?);
            self.accept(";");
        }
        self.scope.truncate(outer);
        Some(block)
    }

    fn statement(&mut self) -> Option<Statement> {
        Some(match self.next()? {
            b"if" => self.branches()?,
            b"redis" | b"server" => Statement::Evaluate(self.command()?),
            b"return" if self.is_at_end_of_block() => {
                Statement::Return(Expression::Constant(Value::Nil))
            }
            b"return" => Statement::Return(self.expression(0)?),
            b"local" => {
                let name = self.next().filter(|it| is_variable_name(it))?;
                let value = match self.accept("=") {
                    true => self.expression(0)?,
                    false => Expression::Constant(Value::Nil),
                };
                self.scope.push((name, self.variables));
                self.variables += 1;
                Statement::Assign(self.variable(name)?, value)
            }
            name if self.accept("=") => {
                Statement::Assign(self.variable(name)?, self.expression(0)?)
            }
            _ => return None,
        })
    }

    /// Parses what follows `if` or `elseif`.
    fn branches(&mut self) -> Option<Statement> {
        let (condition, then) = (self.expression_before("then")?, self.block()?);
        let otherwise = match self.next()? {
            b"elseif" => vec![self.branches()?],
            b"else" => self.block().filter(|_| self.accept("end"))?,
            b"end" => Vec::new(),
            _ => return None,
        };
        Some(Statement::If(condition, then, otherwise))
    }

    /// Parses an expression, up to the first operator whose precedence is `lowest` or less.
    fn expression(&mut self, lowest: u8) -> Option<Expression> {
        let mut left = self.operand()?;
        while let Some((precedence, operator)) = self.rest.first().and_then(|it| operator(it))
            && precedence > lowest
        {
            self.next();
            left = Expression::Binary(operator, Box::new([left, self.expression(precedence)?]));
        }
        Some(left)
    }

    fn expression_before(&mut self, end: &str) -> Option<Expression> {
        self.expression(0).filter(|_| self.accept(end))
    }

    fn operand(&mut self) -> Option<Expression> {
        use Expression::Constant;
        Some(match self.next()? {
            b"nil" => Constant(Value::Nil),
            b"true" => Constant(Value::Boolean(true)),
            b"false" => Constant(Value::Boolean(false)),
            [b'"' | b'\'', text @ .., _] => Constant(Value::Text(Bytes::copy_from_slice(text))),
            digits @ [b'0'..=b'9', ..] => Constant(Value::parse_integer(digits)?),
            b"KEYS" => Expression::Key(self.index()?),
            b"ARGV" => Expression::Argument(self.index()?),
            b"(" => self.expression_before(")")?,
            b"not" => Expression::Not(Box::new(self.expression(UNARY)?)),
            b"-" => Expression::Binary(
                SUBTRACT,
                Box::new([Constant(Value::Integer(0)), self.expression(UNARY)?]),
            ),
            b"tonumber" if self.accept("(") => {
                Expression::ToNumber(Box::new(self.expression_before(")")?))
            }
            b"redis" | b"server" => self.command()?,
            name => Expression::Variable(self.variable(name)?),
        })
    }

    /// Parses what follows `redis`.
    fn command(&mut self) -> Option<Expression> {
        match self.rest.split_off(..3)? {
            [b".", name @ (b"call" | b"pcall"), opening @ b"("] => {
                let (is_protected, line) =
                    (*name == b"pcall", tokens::line_of(self.source, opening));
                Some(Expression::Command(Call { words: self.list(")")?, is_protected, line }))
            }
            _ => None,
        }
    }

    fn list(&mut self, end: &str) -> Option<Vec<Expression>> {
        let mut items = vec![self.expression(0)?];
        while self.accept(",") {
            items.push(self.expression(0)?);
        }
        self.accept(end).then_some(items)
    }

    fn index(&mut self) -> Option<usize> {
        let [b"[", digits, b"]"] = self.rest.split_off(..3)? else { return None };
        usize::from(str::from_utf8(digits).ok()?.parse::<u16>().ok()?).checked_sub(1)
    }

    fn variable(&self, name: &[u8]) -> Option<usize> {
        self.scope.iter().rfind(|(it, _)| *it == name).map(|(_, number)| *number)
    }

    fn is_at_end_of_block(&self) -> bool {
        matches!(self.rest, [] | [b"else" | b"elseif" | b"end", ..])
    }

    fn next(&mut self) -> Option<&'a [u8]> {
        self.rest.split_off_first().copied()
    }

    /// Skips the next token if it is `token`.
    fn accept(&mut self, token: &str) -> bool {
        self.rest.first() == Some(&token.as_bytes()) && self.next().is_some()
    }
}

fn is_variable_name(token: &[u8]) -> bool {
    (token[0].is_ascii_alphabetic() || token[0] == b'_')
        && RESERVED.split(' ').all(|it| it.as_bytes() != token)
}

/// Returns a binary operator with its precedence. All of them associate to the left.
fn operator(token: &[u8]) -> Option<(u8, Operator)> {
    Some(match token {
        b"or" => (1, Operator::Or),
        b"and" => (2, Operator::And),
        b"==" => (3, Operator::Equal),
        b"~=" => (3, Operator::Unequal),
        b"<" => (3, Operator::Order(i64::lt)),
        b"<=" => (3, Operator::Order(i64::le)),
        b">" => (3, Operator::Order(i64::gt)),
        b">=" => (3, Operator::Order(i64::ge)),
        b"+" => (4, Operator::Arithmetic(i64::checked_add)),
        b"-" => (4, SUBTRACT),
        b"*" => (5, Operator::Arithmetic(i64::checked_mul)),
        _ => return None,
    })
}
