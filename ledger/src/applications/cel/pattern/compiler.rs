//! Parses a pattern, checks its limits and emits its automaton, in one pass.
#![expect(clippy::arithmetic_side_effects, reason = "a size is checked against 1,024 before its states are counted")]

use std::ops::RangeInclusive;

use super::{Class, Copies, Kind, NEXT, NOW, Pattern, Sign, State};

pub(super) const MAX_SIZE: usize = 1024;
const MAX_GROUP_DEPTH: u8 = 32;
const MAX_COUNT: u16 = 256;
const REPEATS: [char; 4] = ['*', '+', '?', '{'];
const BAD_COUNT: &str = "a count must be {n}, {n,} or {n,m}, with n <= m <= 256";

type Compiled<T = ()> = Result<T, &'static str>;

impl Pattern {
    /// Compiles a pattern, or says what is wrong with it and where.
    pub(crate) fn compile(source: &str) -> Result<Self, String> {
        let pattern = Self::default();
        let mut compiler = Compiler { rest: source, pattern };
        let reason = match compiler.alternatives(MAX_GROUP_DEPTH) {
            Ok(_) if compiler.next().is_none() => return Ok(compiler.pattern),
            Ok(_) => "this `)` closes no group",
            Err(reason) => reason,
        };
        let read = source.chars().count() - compiler.rest.chars().count();
        Err(format!("invalid pattern, at its character {read}: {reason}"))
    }
}

/// A method that emits a part of the pattern returns the number of that part's states.
struct Compiler<'a> {
    rest: &'a str,
    pattern: Pattern,
}

impl Compiler<'_> {
    fn next(&mut self) -> Option<char> {
        let mut chars = self.rest.chars();
        chars.next().inspect(|_| self.rest = chars.as_str())
    }

    fn eat(&mut self, c: char) -> bool {
        self.rest.strip_prefix(c).inspect(|rest| self.rest = rest).is_some()
    }

    fn grow(&mut self, size: usize, level_5_size: usize) -> Compiled {
        self.pattern.level_5_size += level_5_size;
        self.pattern.size += size;
        if self.pattern.size <= MAX_SIZE { Ok(()) } else { Err("its size exceeds 1,024; use smaller counts") }
    }

    fn emit(&mut self, kind: Kind) -> u16 {
        self.pattern.states.push(State { kind, skip: 0, again: 0, mark: 0 });
        1
    }

    fn copy(&mut self, back: u16, count: u16) {
        let at = self.pattern.states.len();
        self.pattern.copies.extend((count > 0).then_some(Copies { at, back, count }));
    }

    /// Emits branches, in which groups may nest `depth` deep. Also returns whether there are several.
    fn alternatives(&mut self, depth: u8) -> Compiled<(u16, bool)> {
        let mut states = 0;
        let mut several = false;
        loop {
            let sign = match self.rest.bytes().next() {
                None | Some(b')') => return Ok((states, several)),
                Some(b'|') => Sign::Or,
                Some(b'^') => Sign::Anchor { at_end: false },
                Some(b'$') => Sign::Anchor { at_end: true },
                _ => {
                    states += self.piece(depth)?;
                    continue;
                }
            };
            several |= self.next() == Some('|');
            self.grow(1, 1)?;
            states += self.emit(Kind::Sign(sign));
        }
    }

    /// Emits an atom with its repeat.
    fn piece(&mut self, depth: u8) -> Compiled<u16> {
        let before = (self.pattern.states.len(), self.pattern.copies.len(), self.pattern.size);
        let level_5_before = self.pattern.level_5_size;
        self.grow(1, 1)?;
        let is_group = self.eat('(');
        let states = if is_group { self.group(depth) } else { self.class() }?;
        if !self.rest.starts_with(REPEATS) {
            return Ok(states);
        }
        let repeat_size = usize::from(is_group || !self.rest.starts_with('{'));
        let (min, max) = match self.next() {
            Some('*') => (0, None),
            Some('+') => (1, None),
            Some('?') => (0, Some(1)),
            _ => self.counts().ok_or(BAD_COUNT)?,
        };
        let size = self.pattern.size - before.2;
        let times = max.unwrap_or(min).max(1);
        let added = |atom: usize, repeat: usize| (atom + repeat) * usize::from(times) - atom;
        self.grow(added(size, repeat_size), added(self.pattern.level_5_size - level_5_before, 1))?;
        if max == Some(0) {
            self.pattern.states.truncate(before.0);
            self.pattern.copies.truncate(before.1);
            return Ok(0);
        }
        // `x{2,}` becomes `x+x+`, and `x{2,4}` becomes `xxx?x?`. The last state of `x` holds the `+` or `?`.
        let mut last = self.pattern.states.pop().expect("a repeated atom ends with a state of its own");
        last.again = if max.is_none() { NOW } else { 0 };
        if min > 0 {
            self.pattern.states.push(last);
            self.copy(states, if times > min { states * min - 1 } else { states * (min - 1) });
        }
        if times > min {
            last.skip = NOW | NEXT;
            self.pattern.states.push(last);
            self.copy(states, states * (times - min - 1));
        }
        Ok(states * times)
    }

    fn counts(&mut self) -> Option<(u16, Option<u16>)> {
        let count = |text: &str| {
            let plain = matches!(text.as_bytes(), [b'0'] | [b'1'..=b'9', ..]);
            text.parse().ok().filter(|count| plain && *count <= MAX_COUNT)
        };
        let (inside, rest) = self.rest.split_once('}')?;
        let (min, max) = inside.split_once(',').unwrap_or((inside, inside));
        let min = count(min)?;
        let max = if max.is_empty() { None } else { Some(count(max).filter(|max| min <= *max)?) };
        self.rest = rest;
        Some((min, max))
    }

    fn group(&mut self, depth: u8) -> Compiled<u16> {
        if self.eat('?') {
            self.pattern.has_marked_group = true;
            if !self.eat(':') {
                return Err("only plain groups and `(?:` are allowed, without flags or names");
            }
        }
        let open = self.pattern.states.len();
        let copies = self.pattern.copies.len();
        self.emit(Kind::Sign(Sign::Open));
        let (states, several) = self.alternatives(depth.checked_sub(1).ok_or("groups nest more than 32 deep")?)?;
        if !self.eat(')') {
            return Err("a group has no closing `)`");
        }
        if several || self.rest.starts_with(REPEATS) {
            return Ok(states + 1 + self.emit(Kind::Close(states + 1)));
        }
        // Needless parentheses would give two states for a size of one.
        self.pattern.states.remove(open);
        self.pattern.copies.iter_mut().skip(copies).for_each(|copies| copies.at -= 1);
        Ok(states)
    }

    /// Emits an atom that consumes one character.
    fn class(&mut self) -> Compiled<u16> {
        let mut class = Class::default();
        if self.eat('[') {
            let negated = self.eat('^');
            self.item(&mut class, true)?;
            while !self.eat(']') {
                self.item(&mut class, false)?;
                self.grow(0, 1)?;
            }
            self.grow(class.others.len().saturating_sub(1), 0)?;
            if negated {
                class.negate();
            }
        } else if self.eat('.') {
            class.add('\n'..='\n');
            class.negate();
        } else if !self.named_set(&mut class) {
            let c = self.single(&REPEATS, "a repeat must follow a character, class or group")?;
            class.add(c..=c);
        }
        let index = self.pattern.classes.len().try_into().expect("each class adds to the size");
        self.pattern.classes.push(class);
        Ok(self.emit(Kind::Class(index)))
    }

    /// Adds one item in brackets to `class`.
    fn item(&mut self, class: &mut Class, first: bool) -> Compiled {
        const HYPHEN: &str = "a literal `-` in a class must be first, last or escaped";
        if (first || self.rest.starts_with("-]")) && self.eat('-') {
            class.add('-'..='-');
        } else if !self.named_set(class) {
            let low = self.single(&['-'], HYPHEN)?;
            let high = if !self.rest.starts_with("-]") && self.eat('-') { self.single(&['-'], HYPHEN)? } else { low };
            if low > high {
                return Err("the range ends before it starts");
            }
            class.add(low..=high);
        }
        Ok(())
    }

    /// Adds `\d`, `\w` or `\s` to `class`, if one of them is next.
    fn named_set(&mut self, class: &mut Class) -> bool {
        let (ranges, rest): (&[RangeInclusive<char>], _) = match self.rest.split_at_checked(2) {
            Some((r"\d", rest)) => (&['0'..='9'], rest),
            Some((r"\w", rest)) => (&['0'..='9', 'A'..='Z', 'a'..='z', '_'..='_'], rest),
            Some((r"\s", rest)) => (&['\t'..='\n', '\x0c'..='\r', ' '..=' '], rest),
            _ => return false,
        };
        self.rest = rest;
        ranges.iter().for_each(|range| class.add(range.clone()));
        true
    }

    /// Reads a plain or escaped character. A plain one in `special` is refused with `reason`.
    fn single(&mut self, special: &[char], reason: &'static str) -> Compiled<char> {
        match self.next().ok_or("a class has no closing `]`")? {
            '\\' => {
                self.next().filter(char::is_ascii_punctuation).ok_or(r"only \d, \w, \s and punctuation are escapes")
            }
            c if special.contains(&c) => Err(reason),
            '[' | ']' | '{' | '}' => Err("a literal bracket or brace must be escaped"),
            c => Ok(c),
        }
    }
}
