//! The parser: recursive descent with precedence climbing. It also resolves names and compiles patterns.

use super::MAX_SOURCE_BYTES;
use super::error::CompileError;
use super::heap::{Cell, Span};
use super::lexer::{Lexer, Token};
use super::pattern::Pattern;
use super::program::{Binary, Form, Kind, Macro, Node, NodeId, Program, Unary};
use super::scan::signed;
use super::value::Type;

const MAX_DEPTH: u8 = 64;
const TOO_DEEP: &str = "the expression is more than 64 deep; split it, or group a long chain in parentheses";
const RESERVED: [&str; 17] = [
    "as",
    "break",
    "const",
    "continue",
    "else",
    "for",
    "function",
    "if",
    "import",
    "let",
    "loop",
    "namespace",
    "package",
    "return",
    "var",
    "void",
    "while",
];

impl Program {
    /// Compiles an expression that may use `variables`. The host is later asked for a variable by its index in there.
    pub fn compile(source: &str, variables: &[&str]) -> Result<Self, CompileError> {
        parse(source, variables, UnknownNames::Refuse).map_err(|error| *error)
    }
}

#[derive(PartialEq, Eq)]
pub(super) enum UnknownNames {
    Refuse,
    /// They compile, and are an error if evaluated.
    Allow,
}

pub(super) fn parse(source: &str, variables: &[&str], unknown: UnknownNames) -> Parsed<Program> {
    if source.len() > MAX_SOURCE_BYTES {
        let message = format!("the expression has {} bytes, and the limit is {MAX_SOURCE_BYTES}", source.len());
        return Err(CompileError::new(source, MAX_SOURCE_BYTES, message).into());
    }
    let lexer = Lexer::new(source)?;
    let mut parser = Parser { lexer, variables, unknown, locals: Vec::new(), nodes: Vec::new(), nesting: 0 };
    let root = parser.expression()?;
    if !matches!(parser.lexer.token, Token::End) {
        return Err(parser.expected("an operator or the end of the expression"));
    }
    parser.nodes.shrink_to_fit();
    Ok(Program { nodes: parser.nodes, root, literals: parser.lexer.literals })
}

/// The error is boxed, because an unoptimised build reserves stack space for each result at each level of recursion.
type Parsed<T = NodeId> = Result<T, Box<CompileError>>;

struct Parser<'a> {
    lexer: Lexer<'a>,
    variables: &'a [&'a str],
    unknown: UnknownNames,
    /// The variables of the enclosing macros, the outermost first.
    locals: Vec<&'a str>,
    nodes: Vec<Node>,
    /// A lower bound of the tree's depth. It limits the recursion, because a node's depth is known only at its end.
    nesting: u8,
}

impl<'a> Parser<'a> {
    fn expected(&self, what: &str) -> Box<CompileError> {
        match self.lexer.token {
            Token::End => self.lexer.error(self.lexer.consumed, format!("expected {what}, but the expression ends")),
            _ => self.lexer.error(self.lexer.start, format!("expected {what}")),
        }
    }

    fn at(&self, mark: u8) -> bool {
        match self.lexer.token {
            Token::Mark(found) => found == mark,
            Token::Operator(Binary::Subtract) => mark == b'-',
            _ => false,
        }
    }

    fn eat(&mut self, mark: u8) -> Parsed<bool> {
        if self.at(mark) { self.lexer.advance().map(|()| true) } else { Ok(false) }
    }

    fn require(&mut self, mark: u8) -> Parsed<()> {
        if self.eat(mark)? { Ok(()) } else { Err(self.expected(&format!("`{}`", char::from(mark)))) }
    }

    fn word(&mut self, what: &str) -> Parsed<&'a str> {
        let Token::Word(word) = self.lexer.token else {
            return Err(self.expected(what));
        };
        self.lexer.advance().map(|()| word)
    }

    fn deeper(&self, depth: u8) -> Parsed<u8> {
        if depth < MAX_DEPTH { Ok(depth.saturating_add(1)) } else { Err(self.lexer.error(self.lexer.start, TOO_DEEP)) }
    }

    /// Adds the node that reaches from `start` to the last consumed token.
    fn add(&mut self, start: usize, kind: Kind, children: &[NodeId]) -> Parsed {
        let mut children = children.iter().map(|child| child.of(&self.nodes));
        let depth = self.deeper(children.clone().map(|child| child.depth).max().unwrap_or(0))?;
        let constant = matches!(kind, Kind::Literal(_) | Kind::List(_) | Kind::Map(_)) && children.all(|c| c.constant);
        let id = NodeId(self.nodes.len().try_into().expect("each node takes a byte of the source"));
        self.nodes.push(Node { kind, span: Span::new(start..self.lexer.consumed), depth, constant });
        Ok(id)
    }

    fn nested(&mut self, parse: impl FnOnce(&mut Self) -> Parsed) -> Parsed {
        let outer = self.nesting;
        self.nesting = self.deeper(outer)?;
        parse(self).inspect(|_| self.nesting = outer)
    }

    fn expression(&mut self) -> Parsed {
        self.nested(|parser| {
            let start = parser.lexer.start;
            let condition = parser.binary(0)?;
            if !parser.eat(b'?')? {
                return Ok(condition);
            }
            let then = parser.binary(0)?;
            parser.require(b':')?;
            let parts = [condition, then, parser.expression()?];
            parser.add(start, Kind::Conditional(parts), &parts)
        })
    }

    /// Parses a chain of the operators whose precedence is above `above`.
    fn binary(&mut self, above: u8) -> Parsed {
        let start = self.lexer.start;
        let mut left = self.unary()?;
        loop {
            let token = self.lexer.token;
            let precedence = match token {
                Token::Operator(Binary::Multiply | Binary::Divide | Binary::Remainder) => 5,
                Token::Operator(Binary::Add | Binary::Subtract) => 4,
                Token::Operator(_) => 3,
                Token::And => 2,
                Token::Or => 1,
                _ => 0,
            };
            if precedence <= above {
                return Ok(left);
            }
            self.lexer.advance()?;
            let operands = [left, self.nested(|parser| parser.binary(precedence))?];
            let kind = match token {
                Token::Operator(operator) => Kind::Binary(operator, operands),
                _ => Kind::Logic(matches!(token, Token::Or), operands),
            };
            left = self.add(start, kind, &operands)?;
        }
    }

    fn unary(&mut self) -> Parsed {
        let start = self.lexer.start;
        let (mark, operator) = if self.at(b'!') { (b'!', Unary::Not) } else { (b'-', Unary::Negate) };
        if !self.eat(mark)? {
            return self.member();
        }
        if mark == b'-' && matches!(self.lexer.token, Token::Int(_)) {
            return self.int(start, true).and_then(|literal| self.suffixes(start, literal));
        }
        let operand = if self.at(mark) { self.nested(Self::unary) } else { self.member() }?;
        self.add(start, Kind::Unary(operator, operand), &[operand])
    }

    fn member(&mut self) -> Parsed {
        let start = self.lexer.start;
        self.primary(start).and_then(|primary| self.suffixes(start, primary))
    }

    /// Parses the selections, calls and indexes that follow `node`.
    fn suffixes(&mut self, start: usize, mut node: NodeId) -> Parsed {
        loop {
            node = if self.eat(b'[')? {
                let operands = [node, self.expression()?];
                self.require(b']')?;
                self.add(start, Kind::Binary(Binary::Index, operands), &operands)
            } else if self.eat(b'.')? {
                let name_at = self.lexer.start;
                let name = self.word("the name of a field or function")?;
                if self.eat(b'(')? {
                    self.call(start, Some(node), name, name_at)
                } else {
                    let field = self.lexer.literals.add_string(name);
                    self.add(start, Kind::Select(node, field), &[node])
                }
            } else {
                return Ok(node);
            }?;
        }
    }

    fn primary(&mut self, start: usize) -> Parsed {
        match self.lexer.token {
            Token::Int(_) | Token::Operator(Binary::Subtract) => self.eat(b'-').and_then(|sign| self.int(start, sign)),
            Token::Literal(cell) => self.literal(start, cell),
            Token::Word(name) => {
                self.lexer.advance()?;
                if self.eat(b'(')? { self.call(start, None, name, start) } else { self.name(start, name) }
            }
            Token::Mark(b'(') => {
                self.lexer.advance()?;
                let inner = self.expression()?;
                inner.of_mut(&mut self.nodes).depth = self.deeper(inner.of(&self.nodes).depth)?;
                self.require(b')').map(|()| inner)
            }
            Token::Mark(open @ (b'[' | b'{')) => {
                self.lexer.advance()?;
                let items = self.items(if open == b'[' { b']' } else { b'}' }, Vec::new())?;
                let kind = if open == b'[' { Kind::List } else { Kind::Map };
                self.add(start, kind(items.as_slice().into()), &items)
            }
            _ => Err(self.expected("a value")),
        }
    }

    fn int(&mut self, start: usize, negative: bool) -> Parsed {
        let Token::Int(magnitude) = self.lexer.token else {
            return Err(self.expected("a number"));
        };
        let too_large = || self.lexer.error(start, "the number does not fit 64 bits; write it as decimal('...')");
        self.literal(start, Cell::Int(signed(negative, magnitude).ok_or_else(too_large)?))
    }

    fn literal(&mut self, start: usize, cell: Cell) -> Parsed {
        self.lexer.advance()?;
        self.add(start, Kind::Literal(cell), &[])
    }

    /// Appends the arguments, elements, or keys and values up to the bracket `close`.
    fn items(&mut self, close: u8, mut items: Vec<NodeId>) -> Parsed<Vec<NodeId>> {
        let mut more = !self.at(close);
        while more {
            items.push(self.expression()?);
            if close == b'}' {
                self.require(b':')?;
                items.push(self.expression()?);
            }
            more = self.eat(b',')? && (close == b')' || !self.at(close));
        }
        self.require(close).map(|()| items)
    }

    fn check_not_reserved(&self, start: usize, name: &str) -> Parsed<()> {
        match name {
            "double" | "uint" => Err(self.lexer.error(start, usage(name))),
            _ if RESERVED.contains(&name) => Err(self.lexer.error(start, format!("`{name}` is a reserved word"))),
            _ => Ok(()),
        }
    }

    fn name(&mut self, start: usize, name: &str) -> Parsed {
        self.check_not_reserved(start, name)?;
        let find = |names: &[&str]| names.iter().rposition(|known| known.bytes().eq(name.bytes()));
        let kind = if let Some(index) = find(&self.locals) {
            Kind::Local(index)
        } else if let Some(index) = find(self.variables) {
            Kind::Variable(index)
        } else if let Some(named) = Type::named(name) {
            Kind::Literal(Cell::Type(named))
        } else if matches!(name, "timestamp" | "duration") {
            return Err(self.lexer.error(start, usage(name)));
        } else if self.unknown == UnknownNames::Allow {
            Kind::Unbound
        } else {
            let known = [self.variables, &self.locals].concat().join(", ");
            return Err(self.lexer.error(start, format!("unknown variable `{name}`; the variables are: {known}")));
        };
        self.add(start, kind, &[])
    }

    /// Parses a call, from after its opening parenthesis.
    fn call(&mut self, start: usize, receiver: Option<NodeId>, name: &str, name_at: usize) -> Parsed {
        let scope = self.locals.len();
        if receiver.is_some() && macro_named(name).is_some() {
            let variable_at = self.lexer.start;
            let variable = self.word("the name of a variable, as in list.all(x, x > 0)")?;
            self.check_not_reserved(variable_at, variable)?;
            self.require(b',').map_err(|_| self.lexer.error(name_at, usage(name)))?;
            self.locals.push(variable);
        }
        let operands = self.items(b')', Vec::from_iter(receiver))?;
        self.locals.truncate(scope);
        let kind = self.function(name, receiver.is_some(), &operands)?;
        self.add(start, kind.ok_or_else(|| self.lexer.error(name_at, usage(name)))?, &operands)
    }

    /// The node for a call, if the function exists in this form. A receiver is the first of the operands.
    fn function(&self, name: &str, has_receiver: bool, operands: &[NodeId]) -> Parsed<Option<Kind>> {
        Ok(Some(match (name, has_receiver, operands) {
            ("size", _, &[a]) => Kind::Unary(Unary::Size, a),
            ("type", false, &[a]) => Kind::Unary(Unary::Type, a),
            ("dyn", false, &[a]) => Kind::Unary(Unary::Dyn, a),
            ("int", false, &[a]) => Kind::Unary(Unary::Int, a),
            ("decimal", false, &[a]) => Kind::Unary(Unary::Decimal, a),
            ("string", false, &[a]) => Kind::Unary(Unary::String, a),
            ("bytes", false, &[a]) => Kind::Unary(Unary::Bytes, a),
            ("bool", false, &[a]) => Kind::Unary(Unary::Bool, a),
            ("unix_ms", false, &[a]) => Kind::Unary(Unary::UnixMs, a),
            ("sha256", false, &[a]) => Kind::Unary(Unary::Sha256, a),
            ("sum", true, &[a]) => Kind::Unary(Unary::Sum, a),
            ("distinct", true, &[a]) => Kind::Unary(Unary::Distinct, a),
            ("lowerAscii", true, &[a]) => Kind::Unary(Unary::LowerAscii, a),
            ("upperAscii", true, &[a]) => Kind::Unary(Unary::UpperAscii, a),
            ("changes", false, &[a, b]) => Kind::Changes([a, b]),
            ("paid", false, &[a, b, c, d]) => Kind::Paid([a, b, c, d]),
            ("has", false, &[a]) if let Kind::Select(map, field) = a.of(&self.nodes).kind => Kind::Has(map, field),
            ("get", false, &[a, b]) => Kind::Read(Form::Json, [a, b]),
            ("raw", false, &[a, b]) => Kind::Read(Form::Bytes, [a, b]),
            ("contains", true, &[a, b]) => Kind::Binary(Binary::Contains, [a, b]),
            ("startsWith", true, &[a, b]) => Kind::Binary(Binary::StartsWith, [a, b]),
            ("endsWith", true, &[a, b]) => Kind::Binary(Binary::EndsWith, [a, b]),
            ("split", true, &[a, b]) => Kind::Binary(Binary::Split, [a, b]),
            ("matches", _, &[a, b]) => Kind::Matches(a, self.pattern(b.of(&self.nodes))?),
            (_, true, &[a, b]) if let Some(which) = macro_named(name) => Kind::Macro(which, [a, b]),
            _ => return Ok(None),
        }))
    }

    fn pattern(&self, node: &Node) -> Parsed<Box<Pattern>> {
        let pattern = match node.kind {
            Kind::Literal(Cell::String(text)) => Pattern::compile(self.lexer.literals.string(text)),
            _ => Err("the pattern must be a string literal".into()),
        };
        pattern.map(Box::new).map_err(|message| self.lexer.error(node.span.range().start, message))
    }
}

fn macro_named(name: &str) -> Option<Macro> {
    Some(match name {
        "all" => Macro::All,
        "exists" => Macro::Exists,
        "exists_one" => Macro::ExistsOne,
        "filter" => Macro::Filter,
        "map" => Macro::Map,
        _ => return None,
    })
}

/// The message for a function that is unknown or wrongly called.
fn usage(name: &str) -> String {
    let (receiver, arguments) = match name {
        "double" | "uint" => return format!("there is no type `{name}`; use int or decimal"),
        "timestamp" | "duration" => {
            return format!("there is no `{name}`; use milliseconds, and unix_ms('2030-01-31')");
        }
        "size" | "type" | "dyn" | "int" | "decimal" | "string" | "bytes" | "bool" | "unix_ms" | "sha256" => {
            ("", "value")
        }
        "sum" | "distinct" => ("list.", ""),
        "lowerAscii" | "upperAscii" => ("text.", ""),
        "changes" => ("", "namespace, prefix"),
        "paid" => ("", "namespace, asset, to, id"),
        "has" => ("", "value.field"),
        "get" | "raw" => ("", "namespace, key"),
        "contains" | "startsWith" | "endsWith" | "split" | "matches" => ("text.", "'...'"),
        _ if macro_named(name).is_some() => ("list.", "x, expression"),
        "len" | "length" => return format!("unknown function `{name}`; use `size`"),
        _ => return format!("unknown function `{name}`"),
    };
    format!("`{name}` must be called as {receiver}{name}({arguments})")
}
