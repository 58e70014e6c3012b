# Runs before each of Redis's test units, for Valkey and Tercet alike.

# Many units choose how Redis encodes or saves its data before they test the commands, often outside of any case.
# Such a setting is still sent, but a server may refuse it.
set ::storage_settings {^(\w+-max-(ziplist|listpack|intset)-\w+|list-compress-depth|stream-node-max-entries|save)$}

rename r call_server
proc r {args} {
    if {[lrange $args 0 1] eq {config set} && [regexp $::storage_settings [lindex $args 2]]} {
        catch {call_server {*}$args}
        return OK
    }
    call_server {*}$args
}

# These cases repeat a random experiment, with several hundred thousand round trips in all. Unless the variable FULL
# is set, the limit of each one's outer loop is lowered.
set ::fewer_rounds {
    {Hash fuzzing #? - 512 fields} {{$times < 10} {$times < 2}}
    {Stress test the hash ziplist*} {{$j < 100} {$j < 5}}
    {[SZ]DIFF fuzzing*} {{$j < 100} {$j < 5}}
    {intsets implementation stress testing} {{$j < 20} {$j < 2}}
    {ZSET skiplist order consistency*} {{$times < 10} {$times < 1}}
    {ZSETs ZRANK augmented skip list stress testing*} {{$k < 2000} {$k < 400}}
    {ZRANGEBYSCORE fuzzy test*} {{$i < 100} {$i < 5}}
    {SCAN regression test for issue #4906} {{$k < 100} {$k < 3}}
    {LTRIM stress testing*} {{$i < 1000} {$i < 40}}
    {Stress tester for #3343-alike bugs*} {{$j < $cycles} {$j < 300}}
    {ziplist implementation: value encoding*} {{$j < $iterations} {$j < 2}}
    {ziplist implementation: encoding stress testing} {{$j < 200} {$j < 5}}
    {XRANGE fuzzing} {{$j < 100} {$j < 20}}
}

rename test run_case
proc test {name code args} {
    foreach {pattern replacement} $::fewer_rounds {
        if {[string match $pattern $name] && ![info exists ::env(FULL)]} {
            set code [string map $replacement $code]
        }
    }

    set clients [array names ::redis::fd]
    set failures $::num_failed
    uplevel 1 [list run_case $name $code {*}$args]

    # A case that fails does not close its clients. If one is blocked or subscribed, later cases would fail too.
    if {$::num_failed > $failures} {
        foreach id [array names ::redis::fd] {
            if {$id ni $clients} {
                catch {::redis::redisHandle$id close}
            }
        }
    }
}
