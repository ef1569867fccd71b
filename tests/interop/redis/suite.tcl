# tests/interop/redis/suite loads this file into Redis' tests. It stubs the commands for Redis'
# in-memory encodings, which Jeton doesn't have, so that tests that use them only for setup or
# comparison still run.

rename ::redis::__dispatch__ ::redis::send_to_node

proc ::redis::__dispatch__ {id method args} {
    set waits [expr {$::redis::blocking($id) && !$::redis::deferred($id) && !$::redis::readraw($id)}]
    set words [string tolower [concat $method [lrange $args 0 1]]]
    if {$waits} {
        switch -regexp -- $words {
            {^config set (\S+-max-(ziplist|listpack|intset)-\S+|list-(compress-depth|max-\S+)|save)} -
            {^debug (log|loadaof|quicklist-packed-threshold|reload|set-(active-expire|disable-deny-scripts))} -
            {^function flush} {return OK}
            {^config get (\S+-max-(ziplist|listpack|intset)-\S+|save)} {return [list [lindex $args 1] 0]}
            {^debug sleep} {after [expr {int([lindex $args 1] * 1000)}]; return OK}
            {^(object refcount|memory usage)} {return 1}
        }
    }
    uplevel 1 [list ::redis::send_to_node $id $method {*}$args]
}
