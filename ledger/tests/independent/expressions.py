"""Evaluates expressions of the rule language with `tools/verifiers/verify.py`, as `quipu rules eval` would.

    python3 -P ledger/tests/independent/expressions.py generate SEED COUNT
    python3 -P ledger/tests/independent/expressions.py check ledger/vectors-level-5.json

`generate` prints random cases with their results, one line of JSON each. A line has the `expressions` and the `lists`
of `vectors-level-6.json` for one source text."""

import contextlib
import json
import random
import re
import sys
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[3] / "tools/verifiers"))

import verify as v  # type: ignore[import-not-found]

TYPE_NAMES = {kind: name for name, kind in v.CEL_TYPES.items()}

# The forms of each kind of text, separated by semicolons. `<kind>` is replaced by one of that kind's forms. A kind with
# a namesake that ends in 0 is an expression, and the namesake has its leaves.
GRAMMAR = {
    "any": "<bool>;<bool>;<int>;<decimal>;<string>;<bytes>;<list>;<map>;type(<any>);dyn(<any>);<map>[<key>];"
    "<map>.<field>;<list>[<index>];<bool> ? <any> : <any>;<list>.sum()",
    "any0": "null;<bool0>;<int0>;<decimal0>;<string0>;<bytes0>;doc;doc.a;x;int;decimal;null_type;type;list;map;memo",
    "bool": "<bool> && <bool>;<bool> || <bool>;<any> && <bool>;<any> || <bool>;!<bool>;!!<bool>;<any> == <any>;"
    "<number> <order> <number>;<string> <order> <string>;<bytes> <order> <bytes>;<bool> <order> <bool>;"
    "<list> == <list>;<map> != <map>;<any> in <list>;<key> in <map>;has(<map>.<field>);has((doc.<field>));"
    "<range>.<quantifier>(x, <test>);<range>.<quantifier>(x, <test>);<range>.all(y, <range>.exists(x, x == y));"
    "<string>.contains(<string>);<string>.startsWith(<string>);<string>.endsWith(<string>);bool(<truth>);"
    "<string>.matches(r'<pattern>');matches(<string>, ('a|b'));get(<string>, <bytes>) || <bool>;"
    "changes(<string>, <string>) || <bool>;paid(<string>, <string>, <map>, <string>) && <bool>",
    "bool0": "true;false",
    "int": "<int> + <int>;<int> - <int>;<int> * <int>;<int> / <int>;<int> % <int>;-<int>;--<int>;size(<range>);"
    "<string>.size();size(<bytes>);int(<number>);int('<sign><digits>');unix_ms('<date>');<bool> ? <int> : <int>;"
    "[<int>, <int>, <int>].sum()",
    "int0": "0;1;1;2;3;-1;-7;010;100;0xfF;-0x10;doc.n;9223372036854775807;-9223372036854775808;3037000500",
    "decimal": "<decimal> + <number>;<number> - <decimal>;<decimal> * <number>;-<decimal>;decimal(<number>);"
    "decimal('<digits>') + <index>;[<number>, <decimal>, <number>].sum()",
    "decimal0": "decimal('<numeral>');decimal('<numeral>');decimal('1.0');decimal('-2.5');decimal(0);doc.price",
    "string": "<string> + <string>;string(<number>);string(<bytes>);string(<any>);<string>.split(<string>)[0];"
    "sha256(<string>);sha256(<bytes>);<string>.lowerAscii();<string>.upperAscii()",
    "string0": "'';'a';'ab';'<text>';\"<text>\";'<text><escape>';r'<text>\\';'''a'\n<escape>''';R\"\"\"\\\"a\"\"\";"
    "'sixteen bytes: a';'<text> and then, a longer tail <text>';doc.text",
    "bytes": "<bytes> + <bytes>;bytes(<string>);bytes(<bytes>)",
    "bytes0": "b'';b'a';B\"<text>\";b'<escape>';bR'\\x';b'\\xc3';b'\\xa9';b'\\xed\\xa0\\x80';b'fifteen bytes: '",
    "list": "[<any>];[<any>, <any>,];[<number>, <number>, <number>];<list> + <list>;<range>.map(x, <any>);"
    "<range>.map(int, [int, int]);<range>.filter(x, <test>);<string>.split(<string>);<range>.map(doc, doc);"
    "<range>.map(memo, memo);<list>.distinct();[<scalars>].distinct()",
    "list0": "[];[1];[true];[decimal(1)];[2, 0, 1];['a', 1, null];doc.items;doc.items;[doc.a]",
    "map": "{<key>: <any>};{<key>: <any>, <key>: <any>,};{'b': <any>, 1: <any>, true: <any>, -1: 0, 'a': 0}",
    "map0": "{};doc;doc;{'a': 1};{'a': decimal(1)};{1: 1};{true: 1};{'\\uffff': 0, '😀': 1, 'if': 2}",
    "scalars": "<scalar>;<scalar>, <scalars>;<scalar>, <scalar>, <scalars>;<scalar>, <scalar>, <scalar>, <scalars>",
    "scalar": "0;1;10;decimal(1);decimal('1e1');decimal('0.5');true;false;'a';b'a';'1';'';b'';<string0>;<int0>",
    "number": "<int>;<decimal>",
    "range": "<list>;<list>;<map>",
    "test": "<bool>;x == <any>;x <order> <number>;x <order> <string>;1 / x == 1;type(x) != string;x in <range>",
    "key": "<string>;<index>;<bool>;'a';'b'",
    "index": "0;0;1;1;2;<number>;decimal(1);decimal('0.5')",
    "field": "a;a;b;n;if;items;a_field_with_a_long_name",
    "order": "<;<=;>;>=;==;!=",
    "quantifier": "all;exists;exists_one",
    "truth": "'1';'t';'true';'True';'TRUE';'0';'f';'false';'False';'FALSE';'T';'F';'tRUE';<bool>",
    "text": ";<letter>;<letter><text>;<letter><letter><text>;<letter><letter><letter><text>",
    "letter": "a;a;a;a;b;b;b;Z;1;_;-; ;é;É;😀;٣;\\n;\\u000b;\\f",
    "escape": r"""\a\b\f\r\t\v;\\;\?\`;\'\";\x41;\Xe9;\000;\377;\u00e9;\ud7ff;\U0010FFFF""",
    "sign": ";;;;-;-;+",
    "digits": f"0;1;5;12;250;<digits><digits>;9223372036854775807;9223372036854775808;{'9' * 19};"
    f"{'9' * 38};1{'0' * 37}",
    "numeral": "<digits>;-<digits>;<digits>.<digits>;0.00<digits>;-1.50;2.0;<digits>e<exponent>;-1.0E<exponent>",
    "exponent": "0;1;-1;+2;-02;18;19;37;38;-37;-38;200;-200;399;400;401;-400;-401;<sign><digits>",
    "json": '<numeral>;1;-0;2.0;true;false;null;"<text>";"<quoted>";[];{};[<json>];[ <json>,\t<json>\r\n];'
    '{"<text>":<json>};{"b": <json>, "<quoted>" : <json>}',
    "quoted": r"a;c;a;\u0062;\ud83d\uDE00;\uffff;\/\b\t\r\"\\;\u0000;\u0061\u0061\u0061;seventeen bytes..",
    "plain": '0;1;2;1.0;1e20;true;null;"a";"<text>";"<quoted>";[<plain>];{"a": <plain>};{"b": 1, "a": <plain>}',
    "doc": '{"text": "<text>", "n": 2, "a": <plain>, "price": 12.50, "items": [<plain>, <plain>, <plain>], '
    '"a_field_with_a_long_name": 1}',
    "pattern": "<branch>;^<branch>$;^<branch>;<branch>$;<branch>|<branch>;^(<branch>|<branch>)<repeat>$",
    "branch": "<atom><repeat>;<atom><repeat>;<atom><repeat><branch>",
    "atom": r"a;a;a;b;b;.;.;é;\d;\w;\s;\-;\_;();(|a);(^);($|b);(<pattern>);(<branch>);[<items>];[^<items>];"
    "(?:<pattern>);[<items>]",
    "items": r"a;ab;a-z;-a;b-;-;\d\s;\w;a^;!-\-;\]\\;Z-é;à-😀;$.(|;a<items>;é<items>;éé;A-bZ;"
    "\x7f\x80é",
    "repeat": ";;;;;*;*;+;+;?;?;{0};{1};{2};{0,};{1,};{2,};{0,2};{1,3};{2,4};{<count>};{0,<count>};{3,<count>}",
    "count": "2;5;7;31;32;63;64;65;128;255;256;257",
    "run": ";a;b;ab<run>;<run>b;" + ";".join("a" * count + "<run>" for count in (2, 5, 31, 64, 255)),
    "date": "<day>;<day>T<clock>:<sixty><fraction>Z;<day>T<clock>:<sixty><fraction><offset><clock>",
    "day": "<year>-<month>-<mday>;<year>-<month>-<mday>;<year>-02-29;1969-12-31;0001-01-01;9999-12-31",
    "year": "0000;0004;1582;1900;1970;2000;2023;2024;2100;2400",
    "month": "00;01;02;03;04;05;06;07;08;09;10;11;12;13",
    "mday": "00;01;01;10;28;29;30;31;31;32",
    "clock": "00:<sixty>;00:00;09:<sixty>;12:30;19:<sixty>;23:<sixty>;23:59;24:00",
    "sixty": "00;00;01;07;30;45;59;59;60",
    "fraction": ";;;.5;.05;.123;.9999;.000999999;.1234567890",
    "offset": "+;-",
}
FORMS = {kind: forms.split(";") for kind, forms in GRAMMAR.items()}
# What a mutation inserts.
NOISE = [*"()[]{}.,:?+-*/%!<=&|'\"\\^$_019abeEruxzTZ \t\n\r\f\v\0é٣\ufeff\u00a0", "", "// a\n", " in ", "'''", "NaN"]
NOISE += ["\\ud800", "\\udc00", "\\400", "\\U00110000", "\\D", "(?:", " if ", "uint", "duration", "0X1", "0" * 50]
# Each of these makes the expression `@` deeper, or its value.
NESTINGS = "(@);[@];{0: @};dyn(@);@ + 1;!@;-@;@.a;@[0];@ || true;true ? 1 : @;[0].map(x, @);@.map(x, [[x]]);has(@.a)"


class Generator(random.Random):
    def expand(self, form: str, depth: int = 0) -> str:
        def replace(found: re.Match[str]) -> str:
            kind = found[1]
            if kind + "0" not in FORMS:
                return self.expand(self.choice(FORMS[kind]), depth)
            if self.random() < 0.03:
                kind = "any"
            if depth <= 0:
                return self.expand(self.choice(FORMS[kind + "0"]))
            inner = self.expand(self.choice(FORMS[kind]), depth - self.choice([1, 1, 2]))
            return f"({inner})" if self.random() < 0.7 else inner

        return re.sub("<([a-z]+0?)>", replace, form)

    def mutated(self, form: str, rate: float, depth: int = 0) -> str:
        text = self.expand(form, depth)
        while self.random() < rate:
            at = self.randint(0, len(text))
            text = text[:at] + self.choice(NOISE) + text[at + self.randint(0, 1) :]
        return text

    def case(self) -> tuple[str, str]:
        """An expression, and the JSON of its variable `doc`."""
        source, doc, kind = "doc", self.expand("<doc>"), self.randrange(20)
        if kind < 4:
            texts = self.expand("['<text>', '<text>', '<text>', '<letter>', '<run>']")
            source = f"{texts}.map(x, x.matches(r'''{self.mutated('<pattern>', 0.25)}'''))"
        elif kind < 6:
            source = f"unix_ms(r'''{self.mutated('<date>', 0.2)}''')"
        elif kind < 8:
            nesting = self.choice([0, 0, 0, 1, 31, 32])
            doc = "[" * nesting + self.mutated("<json>", 0.3) + "]" * nesting
            source = self.choice(["doc", "[doc]", "doc.map(x, x)"])
        elif kind == 8:
            nestings, doc = self.sample(NESTINGS.split(";"), 2), self.choice(["1", "[[1]]", "[" * 32 + "]" * 32])
            for _ in range(self.choice([16, 31, 32, 33, 61, 62, 63, 64])):
                source = self.choice(nestings).replace("@", source)
        else:
            form = self.choice(["<any>", "<bool>", "<bool>", "<int>", "<decimal>", "<string>", "<list>", "<map>"])
            source = self.mutated(form, 0.15, self.randint(1, 4))
        return source, doc


class Bindings:
    """The variables of `quipu rules eval` with the binding `doc`. Unknown names compile, and fail when evaluated."""

    def __init__(self, doc: Any) -> None:
        self.doc = doc

    def __contains__(self, name: str) -> bool:
        return name not in (*v.CEL_TYPES, "timestamp", "duration")

    def variable(self, name: str) -> Any:
        v.evaluates_if(name == "doc")
        return self.doc

    def read(self, *_: object) -> None:
        raise v.EvaluationError

    changes = paid = read


def to_json(value: Any) -> Any:
    """A value as a pair of its type and its content."""
    if type(value) is v.CelMap:
        return ["map", [[to_json(key), to_json(field)] for key, field in value.values()]]
    if type(value) is v.CelList:
        return ["list", [to_json(element) for element in value]]
    if type(value) is type:
        return ["type", TYPE_NAMES[value]]
    if type(value) is bytes:
        return ["bytes", value.hex()]
    return [TYPE_NAMES[type(value)], None if value is None else v.to_string(value).decode()]


def evaluated(source: str, doc: str, limit: int, level: int) -> dict[str, Any]:
    bindings, budget, result = Bindings(v.read_json(doc.encode())), v.Budget(limit), "invalid_json"
    try:
        if bindings.doc is not None or doc.strip(" \t\r\n") == "null":
            value = v.CelEvaluator(bindings, budget).evaluate(v.compile_check(source, bindings, level), {})
            result = json.dumps(to_json(value), ensure_ascii=False, separators=(",", ":"))
    except v.CompileError:
        result = "unsupported"
    except v.EvaluationError:
        result = "error"
    except v.Refusal:
        result = "exhausted"
    steps = min(budget.used, limit)
    return {"source": source, "doc": doc, "budget": limit, "level": level, "result": result, "steps": steps}


def judged(check: str, on: int, prefix: str) -> dict[str, Any]:
    """A list of one rule, with the lowest level at which it is valid, or None."""
    rules, lowest = v.decode(v.RuleList, v.encode(v.RuleList, [("only", prefix.encode(), on, check, "")])), None
    for level in 6, 5:
        with contextlib.suppress(v.Refusal):
            v.compile_rules(rules, level)
            lowest = level
    return {"check": check, "on": on, "prefix": prefix, "level": lowest}


def check_vectors(vectors: dict[str, Any]) -> None:
    for case in ({"level": 5} | each for each in vectors["expressions"]):
        if (found := evaluated(case["source"], case["doc"], case["budget"], case["level"])) != case:
            raise SystemExit(f"{found} is not {case}")
    for case in vectors.get("lists", []):
        if (found := judged(case["check"], case["on"], case["prefix"])) != case:
            raise SystemExit(f"{found} is not {case}")


def generated(generator: Generator) -> dict[str, Any]:
    (source, doc), cases = generator.case(), []
    for level in 5, 6:
        case = evaluated(source, doc, 20_000, level)
        if (steps := case["steps"]) and generator.random() < 0.1:
            case = evaluated(source, doc, generator.choice([steps, steps - 1, generator.randrange(steps)]), level)
        # The ledger has one compiler for both levels. What level 5 lacks shows in the level of the list.
        if level == 6 or case["result"] != "unsupported":
            cases.append(case)
    on = generator.choice([8, 16, 32, 64, generator.randrange(256)]) if generator.random() < 0.1 else 7
    return {"expressions": cases, "lists": [judged(source.replace("doc", "new"), on, generator.choice(["", "a"]))]}


def main() -> None:
    if sys.argv[1] == "check":
        check_vectors(json.loads(Path(sys.argv[2]).read_bytes()))
        return
    generator = Generator(int(sys.argv[2]))
    for _ in range(int(sys.argv[3])):
        print(json.dumps(generated(generator)))


if __name__ == "__main__":
    main()
