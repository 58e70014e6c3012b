-- Owned lines as a protocol: one line of a shard, and agents that write it in their memory.
--
-- What engine/src/machine/cache/owners.rs and client/src/core/{mesi,owned}.rs do, told once more without their code. Time, writes,
-- calls and leaders have no limit: a timer counts down, of a value it is only kept whether it is the newest, and of a version
-- whether the line is owned under it. Limited are the entries that are not committed (one), and the calls that were given up and may
-- still come (one). That a write waits for copies is taken from near-caches.m.

const
  AGENTS: 2;
  -- In ticks. An agent counts from when it asked, and the shard from when that was proposed.
  LEASE: 2;

type
  agent_t: scalarset(AGENTS);
  ticks_t: 0..LEASE;
  state_t: enum { Unowned, Claimed, Exclusive, Modified, Renewing, RenewingModified, Leaving, LeavingModified };
  value_t: enum { GONE, NEWEST, OLD };
  kind_t: enum { NO_CALL, OWN, UNCHANGED, WRITTEN, KEPT };
  outcome_t: enum { OPEN, OWNED, RELEASED, REFUSED };
  -- A call may come late, again, or never, and so may its answer. The shard remembers its outcome.
  call_t: record
    kind: kind_t;
    is_newest: boolean;
    is_current: boolean; -- the version that it names, and then that of its answer
    is_proposed: boolean;
    outcome: outcome_t;
  end;

var
  value: value_t;
  left: ticks_t; -- of the owner's lease
  is_copied: boolean; -- somebody may use a Shared copy
  entry: record
    kind: enum { NO_ENTRY, TICK, WRITE, CALL };
    is_late: boolean; -- its time is past the owner's lease
    age: ticks_t;
  end;
  late: call_t; -- it was given up
  agent: array [agent_t] of record
    state: state_t;
    lease: ticks_t;
    is_newest: boolean;
    is_current: boolean;
    call: call_t;
    age: ticks_t; -- of the call
    sent_late: boolean;
    owns: boolean; -- as the shard has it
  end;

function usable(a: agent_t): boolean;
begin
  return agent[a].lease > 0 & (agent[a].state = Exclusive | agent[a].state = Modified
    | agent[a].state = Renewing | agent[a].state = RenewingModified);
end;

function is_owned(): boolean;
begin
  return exists a: agent_t do agent[a].owns end;
end;

-- A write is done: all values of before are old.
procedure outdate();
begin
  if value = NEWEST then value := OLD; end;
  late.is_newest := false;
  for a: agent_t do agent[a].is_newest := false; agent[a].call.is_newest := false; end;
end;

-- ---- The shard ----

procedure disown();
begin
  left := 0;
  late.is_current := false;
  for a: agent_t do
    agent[a].owns := false; agent[a].is_current := false; agent[a].call.is_current := false;
  end;
end;

procedure grant(a: agent_t; var call: call_t);
begin
  agent[a].owns := true;
  left := LEASE - entry.age;
  call.outcome := OWNED;
  call.is_current := true;
end;

-- A claim of a line that is owned is told `busy`, and stays open.
procedure carry_out(a: agent_t; var call: call_t; may_own: boolean);
begin
  call.is_proposed := false;
  if call.kind = OWN then
    if !is_owned() then
      outdate();
      value := NEWEST;
      call.is_newest := true;
      if may_own then grant(a, call); else call.outcome := RELEASED; end;
    end;
  elsif call.is_current then
    if call.kind != UNCHANGED then value := call.is_newest ? NEWEST : OLD; end;
    disown();
    if call.kind = KEPT then grant(a, call); else call.outcome := RELEASED; end;
  else
    call.outcome := REFUSED;
  end;
end;

function may_come(call: call_t): boolean;
begin
  return entry.kind = NO_ENTRY & call.kind != NO_CALL & call.outcome = OPEN & !(call.kind = OWN & is_copied);
end;

procedure propose(var call: call_t);
begin
  entry.kind := CALL;
  entry.is_late := is_owned() & left = 0;
  call.is_proposed := true;
end;

-- ---- An agent ----

procedure become(a: agent_t; state: state_t; kind: kind_t);
begin
  agent[a].state := state;
  agent[a].age := 0;
  clear agent[a].call;
  if state = Unowned then
    agent[a].lease := 0; agent[a].is_newest := false; agent[a].is_current := false;
  elsif kind != NO_CALL then
    agent[a].call.kind := kind;
    agent[a].call.is_newest := agent[a].is_newest;
    agent[a].call.is_current := agent[a].is_current;
  end;
end;

startstate "the line is there"
begin
  clear left; clear is_copied; clear entry; clear late; clear agent;
  value := NEWEST;
end;

rule "time passes"
begin
  if left > 0 then left := left - 1; end;
  if entry.kind = CALL & entry.age < LEASE then entry.age := entry.age + 1; end;
  for a: agent_t do
    if agent[a].lease > 0 then agent[a].lease := agent[a].lease - 1; end;
    if (agent[a].call.kind = OWN | agent[a].call.kind = KEPT) & agent[a].age < LEASE then
      agent[a].age := agent[a].age + 1;
    end;
  end;
end;

rule "a copy is given out" entry.kind = NO_ENTRY & !is_owned() & value != GONE ==> begin is_copied := true; end;
rule "all copies are dropped" is_copied ==> begin is_copied := false; end;
rule "a call comes that was given up" may_come(late) ==> begin propose(late); end;

rule "a client writes" entry.kind = NO_ENTRY & !is_copied ==>
begin
  entry.kind := WRITE;
  entry.is_late := is_owned() & left = 0;
end;

rule "the lease is over in the shard" entry.kind = NO_ENTRY & is_owned() & left = 0 ==>
begin
  entry.kind := TICK;
  entry.is_late := true;
end;

-- One that has the entry changes nothing: who owns the line is replicated.
rule "another node leads, without the entry" entry.kind != NO_ENTRY ==>
begin
  clear entry;
  late.is_proposed := false;
  for a: agent_t do agent[a].call.is_proposed := false; end;
end;

ruleset may_own: boolean do
  rule "the entry is committed" entry.kind != NO_ENTRY ==>
  begin
    if entry.is_late then disown(); outdate(); value := GONE; end;
    if entry.kind = WRITE & !is_owned() then outdate(); value := NEWEST; end;
    for a: agent_t do
      if agent[a].call.is_proposed then carry_out(a, agent[a].call, may_own); end;
      if agent[a].sent_late & late.is_proposed then
        carry_out(a, late, may_own);
        if late.outcome != OPEN then clear late; agent[a].sent_late := false; end;
      end;
    end;
    clear entry;
  end;
end;

-- No rule has to fire: an agent may stand still for any time, or for ever.
ruleset a: agent_t do
  rule "an agent claims the line" agent[a].state = Unowned ==> begin become(a, Claimed, OWN); end;
  rule "it gives the line up" agent[a].state = Exclusive ==> begin become(a, Leaving, UNCHANGED); end;
  rule "it writes the line back" agent[a].state = Modified ==> begin become(a, LeavingModified, WRITTEN); end;
  rule "it renews its lease" agent[a].state = Modified ==> begin become(a, Renewing, KEPT); end;
  rule "its call comes" may_come(agent[a].call) ==> begin propose(agent[a].call); end;

  rule "it writes in its memory" usable(a) ==>
  begin
    outdate();
    agent[a].is_newest := true;
    if agent[a].state = Exclusive then agent[a].state := Modified; end;
    if agent[a].state = Renewing then agent[a].state := RenewingModified; end;
  end;

  rule "the answer comes" agent[a].call.outcome != OPEN ==>
  begin
    if agent[a].call.outcome = OWNED then
      agent[a].lease := LEASE - agent[a].age;
      agent[a].is_current := agent[a].call.is_current;
      if agent[a].state = Claimed then agent[a].is_newest := agent[a].call.is_newest; end;
      become(a, agent[a].state = RenewingModified ? Modified : Exclusive, NO_CALL);
    else
      become(a, Unowned, NO_CALL);
    end;
  end;

  ruleset tries_again: boolean do
    rule "it gives its call up" agent[a].call.kind != NO_CALL & !late.is_proposed ==>
    begin
      if agent[a].call.outcome = OPEN then
        late := agent[a].call;
        for b: agent_t do agent[b].sent_late := b = a; end;
      end;
      if agent[a].state = Claimed | !tries_again then become(a, Unowned, NO_CALL);
      elsif agent[a].state = Leaving then become(a, Leaving, UNCHANGED);
      else become(a, LeavingModified, WRITTEN);
      end;
    end;
  end;
end;

invariant "at most one agent uses the line as its own"
  forall a: agent_t do forall b: agent_t do usable(a) & usable(b) -> a = b end end;
invariant "then there is no copy, and the shard shows nothing"
  forall a: agent_t do usable(a) -> !is_copied & agent[a].owns end;
invariant "an owner shows the last write"
  forall a: agent_t do usable(a) -> agent[a].is_newest end;
invariant "the shard shows the last write, or the line is lost"
  value = OLD -> is_owned();
