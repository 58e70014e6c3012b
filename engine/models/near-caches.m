-- Near caches as a protocol: a shard's leaders, and agents that keep copies of its lines.
--
-- What engine/src/shard/leader/cache/near/mod.rs and client/src/core/cache/entries.rs do, told once more without their code. `make model WHAT=cache` has
-- rumur visit every state. Time, writes and messages have no limit here: a timer counts down, and of a version it is only kept
-- whether it is the newest. Limited are leaders, epochs, and how often an agent is told something within one epoch.

const
  AGENTS: 1;
  LINES: 1;
  TERMS: 2;
  EPOCHS: 3;
  NEWS: 2;
  -- How many ticks a lease lasts: there by the agent's slow clock, here by the leader's.
  THERE: 2;
  HERE: 3;

type
  agent_t: scalarset(AGENTS);
  line_t: scalarset(LINES);
  term_t: 0..TERMS;
  epoch_t: 0..EPOCHS;
  number_t: 0..NEWS;
  -- A version: of a line that was written since, it is stale.
  version_t: enum { NONE, FRESH, STALE };
  fill_t: enum { NO_FILL, GOOD, VOID };
  write_t: enum { IDLE, WAITING, PROPOSED };

var
  -- The leader.
  term: term_t;
  closed: 0..HERE;
  roll: array [agent_t] of boolean; -- whom the log names
  missed: array [agent_t] of boolean; -- who of them is waited for
  write: array [line_t] of write_t;

  -- Its directory.
  known: array [agent_t] of record
    epoch: epoch_t; -- 0: it knows nothing of the agent
    until: 0..HERE;
    has: array [line_t] of boolean;
    number: array [line_t] of number_t; -- 0: it need not drop the line
    last: number_t;
    asks: boolean; -- a request waits for news, which was sent so long ago
    age: 0..THERE;
  end;

  agent: array [agent_t] of record
    epoch: epoch_t;
    tenure: term_t;
    has_lease: boolean; -- it was given one, and did not notice yet that it is over
    lease: 0..THERE;
    dropped: number_t;
    copy: array [line_t] of version_t;
    fill: array [line_t] of fill_t;
  end;

  -- The network: the newest message of each kind. It may come late, again, or never.
  follow: array [agent_t] of record
    epoch: epoch_t; -- 0: there is none
    dropped: number_t;
    age: 0..THERE;
  end;
  news: array [agent_t] of record
    epoch: epoch_t;
    tenure: term_t;
    last: number_t;
    drops: array [line_t] of boolean;
    age: 0..THERE;
  end;
  ask: array [agent_t] of array [line_t] of epoch_t;
  answer: array [agent_t] of array [line_t] of version_t;

-- ---- The leader ----

-- Nobody has a copy of the line any more: whoever waits writes it.
procedure free(l: line_t);
begin
  if write[l] = WAITING & closed = 0 & forall a: agent_t do !known[a].has[l] end then
    write[l] := PROPOSED;
  end;
end;

procedure forget(a: agent_t);
begin
  clear known[a];
  for l: line_t do free(l); end;
end;

-- ---- An agent ----

procedure drop_all(a: agent_t);
begin
  agent[a].epoch := agent[a].epoch + 1;
  agent[a].has_lease := false;
  agent[a].lease := 0;
  agent[a].dropped := 0;
  for l: line_t do
    agent[a].copy[l] := NONE;
    if agent[a].fill[l] = GOOD then agent[a].fill[l] := VOID; end;
  end;
end;

startstate "nobody has a copy"
begin
  clear term; clear closed; clear roll; clear missed; clear write; clear known;
  clear agent; clear follow; clear news; clear ask; clear answer;
  term := 1;
  for l: line_t do write[l] := IDLE; end;
  for a: agent_t do
    agent[a].epoch := 1;
    for l: line_t do
      agent[a].copy[l] := NONE;
      agent[a].fill[l] := NO_FILL;
      answer[a][l] := NONE;
    end;
  end;
end;

rule "time passes"
begin
  if closed > 0 then closed := closed - 1; end;
  if closed = 0 then clear missed; end;
  for a: agent_t do
    if agent[a].lease > 0 then agent[a].lease := agent[a].lease - 1; end;
    if known[a].until > 0 then known[a].until := known[a].until - 1; end;
    if known[a].asks & known[a].age < THERE then known[a].age := known[a].age + 1; end;
    if follow[a].epoch > 0 & follow[a].age < THERE then follow[a].age := follow[a].age + 1; end;
    if news[a].epoch > 0 & news[a].age < THERE then news[a].age := news[a].age + 1; end;
  end;
end;

ruleset l: line_t do
  rule "a client writes"
    write[l] = IDLE
    & forall a: agent_t do known[a].has[l] -> known[a].last < NEWS end
  ==>
  begin
    write[l] := WAITING;
    for a: agent_t do
      if known[a].has[l] then
        known[a].last := known[a].last + 1;
        known[a].number[l] := known[a].last;
      end;
    end;
    free(l);
  end;

  rule "the leader opens"
    write[l] = WAITING & closed = 0
  ==>
  begin
    free(l);
  end;

  -- Somebody may see it from now on.
  rule "a write is applied"
    write[l] = PROPOSED
  ==>
  begin
    write[l] := IDLE;
    for a: agent_t do
      if agent[a].copy[l] = FRESH then agent[a].copy[l] := STALE; end;
      if answer[a][l] = FRESH then answer[a][l] := STALE; end;
    end;
  end;
end;

rule "it is agreed who may have copies"
  exists a: agent_t do known[a].epoch > 0 end
==>
begin
  for a: agent_t do roll[a] := known[a].epoch > 0 | missed[a]; end;
end;

-- What was proposed lives on or is lost; what waits is sent away.
ruleset is_lost: boolean do
  rule "another node leads"
    term < TERMS
  ==>
  begin
    term := term + 1;
    for a: agent_t do clear known[a]; end;
    for l: line_t do
      if write[l] = WAITING | (write[l] = PROPOSED & is_lost) then write[l] := IDLE; end;
    end;
    missed := roll;
    if exists a: agent_t do roll[a] end then closed := HERE; end;
  end;
end;

ruleset a: agent_t do
  rule "the leader hears who follows"
    follow[a].epoch > 0 & follow[a].epoch >= known[a].epoch
  ==>
  begin
    if known[a].epoch = follow[a].epoch then
      for l: line_t do
        if known[a].number[l] > 0 & known[a].number[l] <= follow[a].dropped then
          known[a].number[l] := 0;
          known[a].has[l] := false;
          free(l);
        end;
      end;
    else
      forget(a);
      known[a].epoch := follow[a].epoch;
    end;
    known[a].until := HERE;
    if roll[a] then
      known[a].asks := true;
      known[a].age := follow[a].age;
    end;
  end;

  rule "the leader answers with news, and a lease"
    known[a].asks
  ==>
  begin
    news[a].epoch := known[a].epoch;
    news[a].tenure := term;
    news[a].last := known[a].last;
    news[a].age := known[a].age;
    for l: line_t do news[a].drops[l] := known[a].number[l] > 0; end;
    known[a].asks := false;
    known[a].age := 0;
  end;

  rule "the leader hears an agent announce itself"
    missed[a] & agent[a].tenure = term
  ==>
  begin
    missed[a] := false;
    if forall b: agent_t do !missed[b] end then closed := 0; end;
  end;

  rule "an agent's lease is over here"
    known[a].epoch > 0 & known[a].until = 0
  ==>
  begin
    forget(a);
  end;

  rule "an agent follows"
    agent[a].has_lease & agent[a].lease = 0 -> agent[a].epoch < EPOCHS
  ==>
  begin
    if agent[a].has_lease & agent[a].lease = 0 then drop_all(a); end;
    follow[a].epoch := agent[a].epoch;
    follow[a].dropped := agent[a].dropped;
    follow[a].age := 0;
  end;

  rule "an agent hears news"
    news[a].epoch > 0 & news[a].epoch = agent[a].epoch
  ==>
  var is_over: boolean;
  var is_other: boolean;
  begin
    is_over := agent[a].has_lease & agent[a].lease = 0;
    is_other := agent[a].tenure > 0 & agent[a].tenure != news[a].tenure;
    if is_over | is_other then
      if agent[a].epoch < EPOCHS then
        drop_all(a);
        agent[a].tenure := news[a].tenure;
      end;
    else
      for l: line_t do
        if news[a].drops[l] then
          agent[a].copy[l] := NONE;
          if agent[a].fill[l] = GOOD then agent[a].fill[l] := VOID; end;
        end;
      end;
      agent[a].tenure := news[a].tenure;
      agent[a].dropped := news[a].last;
      agent[a].has_lease := true;
      if THERE - news[a].age > agent[a].lease then agent[a].lease := THERE - news[a].age; end;
    end;
  end;

  ruleset l: line_t do
    rule "an agent asks for a line"
      true
    ==>
    begin
      if agent[a].lease > 0 then agent[a].fill[l] := GOOD; else agent[a].fill[l] := VOID; end;
      ask[a][l] := agent[a].epoch;
      answer[a][l] := NONE;
    end;

    rule "the leader gives a copy out"
      ask[a][l] > 0 & ask[a][l] = known[a].epoch & known[a].until > 0 & closed = 0 & write[l] = IDLE
    ==>
    begin
      known[a].has[l] := true;
      answer[a][l] := FRESH;
    end;

    rule "a copy comes"
      answer[a][l] != NONE & agent[a].fill[l] != NO_FILL
    ==>
    begin
      if agent[a].fill[l] = GOOD then agent[a].copy[l] := answer[a][l]; end;
      agent[a].fill[l] := NO_FILL;
      answer[a][l] := NONE;
    end;
  end;
end;

invariant "no agent may use a copy once a newer version may have been seen"
  forall a: agent_t do forall l: line_t do
    agent[a].copy[l] = STALE -> agent[a].lease = 0
  end end;

cover "a copy may be used"
  exists a: agent_t do exists l: line_t do agent[a].copy[l] = FRESH & agent[a].lease > 0 end end;
cover "a stale copy is there, and may not be used"
  exists a: agent_t do exists l: line_t do agent[a].copy[l] = STALE end end;
cover "a copy of the leader before may be used"
  exists a: agent_t do exists l: line_t do
    agent[a].copy[l] = FRESH & agent[a].lease > 0 & agent[a].tenure < term
  end end;
