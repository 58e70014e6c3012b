"""Generates commands on collections, for the comparison with Valkey.

A form has commands that are separated by `;`. In it, `[...]` is optional, `(a|b)` is a choice, and `{...}` is repeated
one to three times. These do not nest. A word in lower case is replaced with a key or a value of that kind.
"""

import random
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass

HASHES = """
HSET hash {member value}
HMSET hash {member value}
HSETNX hash member value
(HGET|HEXISTS|HSTRLEN) hash member
(HMGET|HDEL) hash {member}
(HGETALL|HKEYS|HVALS|HLEN) hash
HINCRBY hash member increment
HINCRBYFLOAT hash member fraction
HRANDFIELD hash [index]
HRANDFIELD hash index WITHVALUES
HSCAN hash 0 [MATCH pattern] COUNT 10000 [NOVALUES]
"""
SETS = """
(SADD|SREM|SMISMEMBER) set {member}
SADD set {member}
SISMEMBER set member
(SMEMBERS|SCARD) set
SMOVE set set member
(SUNION|SINTER|SDIFF) {set}
(SUNIONSTORE|SINTERSTORE|SDIFFSTORE) set {set}
SINTERCARD (1 set|2 set set|3 set set set) [LIMIT count]
SRANDMEMBER set [index]
SUNIONSTORE SCRATCH set; SPOP SCRATCH [count]; SCARD SCRATCH; SINTERCARD 2 SCRATCH SCRATCH; DEL SCRATCH
SSCAN set 0 [MATCH pattern] COUNT 10000
"""
SORTED_SETS = """
ZADD zset {score member}
ZADD zset [NX] [XX] [GT] [LT] [CH] {score member}
ZADD zset (NX|XX|GT|LT|CH|XX GT) [INCR] score member
ZINCRBY zset score member
(ZREM|ZMSCORE) zset {member}
ZSCORE zset member
ZCARD zset
(ZRANK|ZREVRANK) zset member [WITHSCORE]
(ZCOUNT|ZREMRANGEBYSCORE) zset bound bound
ZREMRANGEBYRANK zset index index
ZRANGE zset index index [REV] [WITHSCORES]
ZREVRANGE zset index index [WITHSCORES]
ZRANGE zset bound bound BYSCORE [REV] [LIMIT offset index] [WITHSCORES]
(ZRANGEBYSCORE|ZREVRANGEBYSCORE) zset bound bound [WITHSCORES] [LIMIT offset index]
ZRANGESTORE zset zset index index [REV]
ZRANGESTORE zset zset bound bound BYSCORE [REV] [LIMIT offset index]
(ZPOPMIN|ZPOPMAX) zset [count]
(BZPOPMIN|BZPOPMAX) {zset} seconds
(ZMPOP|BZMPOP seconds) (1 zset|2 zset zset) (MIN|MAX) [COUNT count]
(ZUNION|ZINTER|ZDIFF) (1 zset|2 zset set|3 zset zset lex) [WITHSCORES]
(ZUNIONSTORE|ZINTERSTORE|ZDIFFSTORE) zset (1 set|2 zset zset|3 zset set zset)
(ZUNION|ZINTER) 2 zset (zset|set) [WEIGHTS score score] (AGGREGATE SUM|AGGREGATE MIN|AGGREGATE MAX) WITHSCORES
(ZUNIONSTORE|ZINTERSTORE) zset 2 zset zset WEIGHTS score score [AGGREGATE MAX]
ZINTERCARD (1 zset|2 zset set|3 zset zset lex) [LIMIT count]
ZRANDMEMBER zset [index]
ZRANDMEMBER zset index WITHSCORES
ZSCAN zset 0 [MATCH pattern] COUNT 10000
ZADD lex {0 member}
(ZLEXCOUNT|ZREMRANGEBYLEX) lex edge edge
(ZRANGEBYLEX|ZREVRANGEBYLEX) lex edge edge [LIMIT offset index]
(ZRANGE|ZRANGESTORE lex) lex edge edge BYLEX [REV] [LIMIT offset index]
"""
LISTS = """
(LPUSH|RPUSH) list {member}
(LPUSH|RPUSH|LPUSHX|RPUSHX) list {value}
(LPOP|RPOP) list [count]
(BLPOP|BRPOP) {list} seconds
(LMPOP|BLMPOP seconds) (1 list|2 list list) (LEFT|RIGHT) [COUNT count]
LLEN list
LINDEX list index
LSET list index member
(LRANGE|LTRIM) list index index
LINSERT list (BEFORE|AFTER) member member
LREM list index member
LPOS list member [RANK index] [COUNT count] [MAXLEN count]
RPOPLPUSH list list
BRPOPLPUSH list list seconds
LMOVE list list (LEFT|RIGHT) (LEFT|RIGHT)
BLMOVE list list (LEFT|RIGHT) (LEFT|RIGHT) seconds
"""
STREAMS = """
XADD stream [NOMKSTREAM] next {member value}
XADD stream (MAXLEN count|MAXLEN = count|MINID id|MINID = id) (next|id) member value
XADD SCRATCH * member value; XLEN SCRATCH; DEL SCRATCH
XLEN stream
XDEL stream {id}
XTRIM stream (MAXLEN count|MAXLEN = count|MINID id)
XTRIM stream [MAXLEN count] [MINID id] LIMIT count
(XRANGE|XREVRANGE) stream end end [COUNT index]
XREAD [COUNT index] [BLOCK millis] STREAMS (stream id|stream $|stream stream id id)
"""
KEYS = """
(TYPE|EXISTS|DEL|UNLINK|TOUCH|PERSIST|GET|STRLEN|GETDEL|GETEX|MGET) key
(SET key value NX|SET key value XX GET|GETSET key value|APPEND key value|INCR key|SETRANGE key 1 x|GETRANGE key 0 1)
EXPIRE key 100000 (NX|XX)
(RENAME|RENAMENX) (hash hash|set set|zset zset|list list|stream stream)
"""
GROUPS = [it.strip().splitlines() for it in (HASHES, SETS, SORTED_SETS, LISTS, STREAMS)]

TYPE_OF = {"hash": "hash", "set": "set", "zset": "zset", "lex": "zset", "list": "list", "stream": "stream"}
"""The type of each kind of key. All members of a `lex` have the same score, as ranges of members require."""
CREATE = {
    "string": "SET OTHER text",
    "hash": "HSET OTHER 1 1",
    "set": "SADD OTHER 1",
    "zset": "ZADD OTHER 0 1",
    "list": "RPUSH OTHER 1",
    "stream": "XADD OTHER 1 1 1",
}
KEYS_OF_A_KIND = 3
SIZES = [4, 12, 140, 300, 2000]
"""The numbers of distinct members. Tercet packs a collection of up to 128 elements."""

INT_MAX, ID_MAX = 2**63 - 1, 2**64 - 1
INVALID = ["", "x", "1.5", "-1", "0", "+1", "01", " 1", "1 ", "nan", "inf", "1e999", "(", "1-", "1-x", "-", "+"]
INVALID += [str(it) for it in (INT_MAX, INT_MAX + 1, -INT_MAX - 1, ID_MAX + 1)]
AVOIDED = {
    # Valkey accepts these, and Tercet refuses them.
    **dict.fromkeys(["id", "end", "next", "$"], (" 1",)),
    "fraction": ("1e999",),
    "bound": ("", "(", " 1", "1e999"),
    # With these, Valkey's reply depends on its encoding, or on an overflow.
    "offset": ("-1", str(-INT_MAX - 1)),
    "index": (str(INT_MAX),),
}
INVALID_TIMEOUTS = ["", "x", "-1", "nan", "1e99", str(INT_MAX + 1)]
SCORES = ["inf", "-inf", "+inf", "0.1", "-2.5", "1e20", "1.5e-7", ".5", "3.", "9007199254740993", "1e308"]


@dataclass(frozen=True)
class Command:
    words: list[str]
    is_garbled: bool = False
    """True if a word was replaced, added or removed. The command may then have several faults."""

    def __str__(self) -> str:
        return " ".join(it if re.fullmatch(r"[!-~]{1,40}", it) else repr(it[:40]) for it in self.words)


class Generator:
    """The commands of one seed, which uses one or two types and one size."""

    def __init__(self, seed: int) -> None:
        self.random = rng = random.Random(seed)
        self.size = rng.choice(SIZES)
        self.forms = [form for group in rng.sample(GROUPS, rng.randint(1, 2)) for form in group]
        self.kinds = [kind for kind in TYPE_OF if any(re.search(rf"\b{kind}\b", form) for form in self.forms)]
        self.time = self.size
        self.values: dict[str, Callable[[], object]] = {
            "member": lambda: self.member(rng.randrange(self.size)),
            "value": lambda: rng.choice(["", "1", "-7", "2.5", "text", "\0\r\n\xff", "v" * 100, "w" * 9000]),
            "increment": lambda: rng.choice([1, -3, 1000, INT_MAX, -INT_MAX - 1]),
            "fraction": lambda: rng.choice(["1", "0.5", "-2.25", "1e3"]),
            "score": lambda: rng.choice(SCORES) if rng.random() < 0.2 else rng.randint(-3, self.size // 2),
            "bound": lambda: rng.choice(["", "("]) + self.value("score"),
            "edge": lambda: rng.choice(["-", "+", *(sign + self.value("member") for sign in "[[((")]),
            "count": lambda: rng.randint(0, rng.choice([3, self.size + 2])),
            "offset": lambda: self.value("count"),
            "index": lambda: rng.choice([1, -1]) * int(self.value("count")),
            "pattern": lambda: rng.choice(["*", "m*", "*1", "?", "[a-m]*[^2]", "\\m1*"]),
            "id": lambda: f"{rng.randint(0, self.time)}{rng.choice(['', '-0', '-1', f'-{ID_MAX}'])}",
            "end": lambda: rng.choice(["-", "+", self.value("id"), self.value("id"), "(" + self.value("id")]),
            "next": self.next_id,
            "seconds": lambda: "0.002",
            "millis": lambda: "2",
        }

    def value(self, kind: str) -> str:
        return str(self.values[kind]())

    def member(self, number: int) -> str:
        """Mixes integers with short, long and binary names, for which Valkey has different encodings."""
        special = {1: "", 2: "\0\xff", 9: "long" * 50}
        return special.get(number, f"m{number}" if number % 3 else str(number))

    def next_id(self) -> str:
        self.time += self.random.randint(0, 1)
        return f"{self.time}{self.random.choice(['', '-*', '-*', '-5'])}"

    def fill(self) -> Iterator[Command]:
        """Fills all but one key of each kind with about half of the members, or more."""
        for kind in self.kinds:
            for key in (f"{kind}{n}" for n in range(1, KEYS_OF_A_KIND)):
                numbers = self.random.sample(range(self.size), self.random.randint(self.size // 2, self.size))
                members = [self.member(it) for it in numbers]
                if kind == "stream":
                    yield from (Command(["XADD", key, f"{it}-1", "n", str(it)]) for it in sorted(numbers)[:300])
                elif kind == "hash":
                    yield Command(["HSET", key, *(word for it in members for word in (it, str(len(it))))])
                elif kind in ("zset", "lex"):
                    pairs = ((self.value("score") if kind == "zset" else "0", it) for it in members)
                    yield Command(["ZADD", key, *(word for pair in pairs for word in pair)])
                elif kind == "set":
                    yield Command(["SADD", key, *members])
                else:
                    yield Command(["RPUSH", key, *self.random.choices(members, k=len(members))])

    def commands(self) -> list[Command]:
        """The commands of one form. A few have a key of the wrong type, or are garbled."""
        rng = self.random
        form = rng.choice(KEYS.strip().splitlines() if rng.random() < 0.06 else self.forms)
        form = re.sub(r"\((.*?)\)", lambda it: rng.choice(it[1].split("|")), form)
        form = re.sub(r"\[(.*?)]", lambda it: rng.choice(["", it[1]]), form)
        form = re.sub(r"\{(.*?)}", lambda it: f"{it[1]} " * rng.randint(1, 3), form)
        if ";" in form:
            return [Command([self.word(it) for it in part.split()]) for part in form.split(";")]

        slots = form.split()
        words = [self.word(it) for it in slots]
        keys = [at for at, slot in enumerate(slots) if slot in TYPE_OF]
        luck = rng.random()
        if luck < 0.06 and keys and not form.startswith("RENAME"):
            at = rng.choice(keys)
            words[at] = "OTHER"
            create = CREATE[rng.choice([it for it in CREATE if it != TYPE_OF[slots[at]]])]
            return [Command(["DEL", "OTHER"]), Command(create.split()), Command(words)]
        if luck > 0.85 and keys and not form.startswith(("ZADD lex", "RENAME")):
            return [self.garbled(slots, words)]
        return [Command(words)]

    def word(self, slot: str) -> str:
        kind = self.random.choice(self.kinds) if slot == "key" else slot
        if kind in TYPE_OF:
            return f"{kind}{self.random.randrange(KEYS_OF_A_KIND)}"
        return self.value(kind) if kind in self.values else slot

    def garbled(self, slots: list[str], words: list[str]) -> Command:
        at = self.random.randrange(1, len(words))
        is_scan = slots[0].endswith("SCAN")
        if slots[at] in ("seconds", "millis"):
            # Any other change could make the command wait for long.
            words[at] = self.random.choice(INVALID_TIMEOUTS)
        elif slots[at] in TYPE_OF or self.random.random() < 0.2:
            words[len(words) - 1 :] = self.random.choice([[words[-1], "x"], [] if not is_scan else ["x"]])
        else:
            # Another cursor or count would select a page, which depends on the server.
            choices = ["", "x", "1.5"] if is_scan else INVALID
            words[at] = self.random.choice([it for it in choices if it not in AVOIDED.get(slots[at], ())])
        return Command(words, is_garbled=True)
