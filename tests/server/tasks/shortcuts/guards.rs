//! Removing any one guard of a shortcut makes one of its cases fail.

use harness::rounds;

use super::{faults_of, program};

/// Code with a guard, and the same code without it. Assembled scripts have no indentation.
type Guard = (&'static str, &'static str);

const HAND_OVER: &[Guard] = &[
    ("(lane_name and is_lane_name(lane_name))", "lane_name"),
    ("if stored and not may_have_changed", "if not may_have_changed"),
    ("if stored and not may_have_changed", "if stored"),
    ("can_hand_over = tail and", "can_hand_over ="),
    ("has_prefix(tail, prefix_when_full)", "true"),
    ("prefix_when_full) and not limit.coalescing", "prefix_when_full)"),
    ("if not after_entry or sub(", "if sub("),
    ("or sub(stored, 1, after_entry - 1) ~= entry", ""),
    ("if not after_latest then return nil end", ""),
    ("if tail and limit_names[i] ~= limit_name", "if stored and limit_names[i] ~= limit_name"),
    ("limit_names[i] ~= limit_name then", "not limit_name then"),
    ("if not stored then return nil end\nlocal _, _, _, _, _, after", "local _, _, _, _, _, after"),
    ("if not has_other_lanes and bytes_left > 0", "if bytes_left > 0"),
    // What it writes.
    ("if fields then\nlocal name, limit", "if true then\nlocal name, limit"),
    ("count == 0 and limits.entry_id() or next_id(queue)", "next_id(queue)"),
    ("plan.is_large[i] = true", ""),
    ("if not next_in_line then limits.held", "if true then limits.held"),
];

/// Without this guard, the shortcut's budget no longer shows as a known difference.
const HAND_OVER_BUDGET: &[Guard] = &[("not has_other_lanes and bytes_left > 0", "not has_other_lanes")];

const SWAP: &[Guard] = &[
    // The call.
    ("not sent_keys[1] and queue.retention", "queue.retention"),
    ("queue.retention == '' and swap_tasks", "swap_tasks"),
    ("if not rule then return nil end", ""),
    ("if tag_of(first_fields) ~= '' then return nil end", ""),
    ("if queue.results ~= '' and cjson.decode(queue.results)[name_of_task] then return nil end", ""),
    ("if not has_rule(stored_limit or '', rule) then return nil end", ""),
    ("if not is_planned[list] then", "if true then"),
    ("if not swap or bytes_left <= 0", "if bytes_left <= 0"),
    ("if not swap or bytes_left <= 0", "if not swap"),
    ("if not stored then return nil end\nlocal lane = decode_lane", "local lane = decode_lane"),
    ("if not plan then return nil end", ""),
    (
        "queue.results ~= '' and cjson.decode(queue.results)[name_of_task]",
        "cjson.decode(queue.results)[name_of_task]",
    ),
    ("has_rule(stored_limit or '', rule)", "has_rule(stored_limit, rule)"),
    // The old task, wherever it is.
    ("then return is_plain_message(fields) end", "then return true end"),
    ("is_plain_message(message) and has_first_retry_field", "has_first_retry_field"),
    ("has_first_retry_field(fields, id) and tag_of", "tag_of"),
    ("has_first_retry_field(fields, id) and tag_of(fields) == ''", "has_first_retry_field(fields, id)"),
    // An old task in the line.
    ("if has_line(lane) then\nif not can_swap_in_line", "if false then\nif not can_swap_in_line"),
    ("if not can_swap_in_line(queue, lane, fields, plan.now) then return nil end", ""),
    ("if lane.first ~= lane.last then return false end", ""),
    ("if size_of(new_fields) > INLINE_BYTES then return false end", ""),
    ("if not old_fields or", "if"),
    ("is_stored_apart(old_fields) or", ""),
    ("or has_other_lanes then return false", "then return false"),
    ("if not ends_without_effects(lane.first, old_fields) then return false end", ""),
    ("return lane.admitted > 0 or lane.timer > now", "return true"),
    // An old task in the stream.
    ("if not entry then return nil end\nreturn {lane", "return {lane"),
    ("value_of(groups[i], 'name') == queue.group then return (", "true then return ("),
    ("if not has_holder(lane) then entry = entry_in_task", "if true then entry = entry_in_task"),
    ("if groups.err then return nil end", ""),
    ("if not plan.delivered then return nil end", ""),
    ("lane.admitted ~= 1 or not lane.latest", "not lane.latest"),
    ("lane.admitted ~= 1 or not lane.latest", "lane.admitted ~= 1"),
    ("if not is_before_its_turn then return nil end", ""),
    ("is_before(delivered, lane.place or entry)", "is_before(delivered, entry)"),
    ("if not stored then return nil end\nlocal fields = stored[2]", "local fields = stored[2]"),
    ("if not has_permit(", "if false and not has_permit("),
    ("if not ends_without_effects(lane.latest, fields) then return nil end", ""),
    // The checks before the first write.
    ("redis.call('HSET', queue.lanes, last_swap.name, last_swap.stored)", ""),
    ("last_swap.stored)\ncheck_access(queue.tasks, 'HDEL')", "last_swap.stored)"),
    ("check_access(queue.stream, 'XDEL')\nfor _, swap", "for _, swap"),
    ("check_access(queue.checks, 'ZADD', 'ZREM')", ""),
    ("swap.is_in_stream and not has_holder(swap.lane)", "swap.is_in_stream"),
    ("moves_check = swap.is_in_stream and", "moves_check ="),
    // What it writes.
    ("if added == id then return id end", "if true then return id end"),
    (
        "not has_holder(lane) then\nredis.call('ZADD', queue.checks",
        "true then\nredis.call('ZADD', queue.checks",
    ),
    ("if may_be_indexed then", "if true then"),
    ("may_be_indexed then redis.pcall", "may_be_indexed then redis.call"),
    ("lane.place = lane.place or swap.entry", "lane.place = swap.entry"),
    ("if not is_debouncing(lane) then lane.held_since", "if true then lane.held_since"),
    ("if i == 1 or i == #tasks then", "if i == 1 then"),
    ("if i == 1 or i == #tasks then", "if i == #tasks then"),
    (
        "pcall(count_dropped, queue.history, 'replaced', plan.",
        "count_dropped(queue.history, 'replaced', plan.",
    ),
];

#[test]
#[ignore = "slow"]
fn each_guard_of_the_hand_over_has_a_case_that_needs_it() {
    assert_needed("hand_over_cases", HAND_OVER);
    assert_needed("differences", HAND_OVER_BUDGET);
}

#[test]
#[ignore = "slow"]
fn each_guard_of_the_swap_has_a_case_that_needs_it() {
    assert_needed("swap_cases", SWAP);
}

/// A full soak run tries all guards. Other runs try the first, and check that the rest are still in the scripts.
#[track_caller]
fn assert_needed(module: &str, guards: &[Guard]) {
    let program = program(module);
    for (with, _) in guards {
        assert!(program.contains(with), "the scripts no longer have {with:?}");
    }

    let mut unnoticed = Vec::new();
    for (with, without) in guards.iter().take(rounds(guards.len(), 1)) {
        let faults = faults_of(&program.replace(with, without), &[]);
        if faults.is_empty() {
            unnoticed.push((with, without));
        }
    }
    assert!(unnoticed.is_empty(), "no case notices these changes: {unnoticed:#?}");
}
