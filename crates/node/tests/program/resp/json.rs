//! The library `cjson` of scripts. `sandbox` has its limits.

use test_support::redis::Redis;
use test_support::resp::RespClient;

use super::support::{Node, eval};

/// Expressions with their replies.
const VALUES: &[(&str, &str)] = &[
    ("cjson.decode('{\"a\":{\"b\":[1,\"x\",true,false,null,[]]}}').a.b", "[1 x 1 nil nil []]"),
    (
        "{cjson.decode(' null ') == cjson.null, type(cjson.null), not cjson.null}",
        "[1 userdata nil]",
    ),
    (
        "{cjson.decode('false') == false, cjson.decode(12), #cjson.decode('[null,null]')}",
        "[1 12 2]",
    ),
    ("cjson.decode('{\"a\":1,\"a\":2}').a", "2"),
    ("{cjson.decode('{\"1\":2}')['1'], cjson.decode('{\"1\":2}')[1] == nil}", "[2 1]"),
    ("cjson.decode('0.30000000000000004') == 0.1 + 0.2", "1"),
    ("cjson.decode('9007199254740993') == 2^53 and cjson.decode('-1E2') == -100", "1"),
    ("cjson.decode('123456789012345678901234567890') == 1.2345678901234568e29", "1"),
    (r#"cjson.decode([["\u00e9\ud83d\ude00\/\\\"\t\u0000"]]) == 'é😀/\\"\t\0'"#, "1"),
    ("{cjson.encode(nil), cjson.encode(cjson.null), cjson.encode(false)}", "[null null false]"),
    ("{cjson.encode({}), cjson.encode(cjson.decode('[[],{}]'))}", "[{} [{},{}]]"),
    (
        "cjson.encode({1, -2.5, 0.1, 1/3, 1e-5, 1798928361002})",
        "[1,-2.5,0.1,0.33333333333333,1e-05,1798928361002]",
    ),
    (
        "cjson.encode({1e14, 2^53, 1e300, cjson.decode('-0')})",
        "[1e+14,9.007199254741e+15,1e+300,-0]",
    ),
    (
        r#"cjson.encode('/a\127\0\31\b\f\n\r\t"\\é😀/')"#,
        r#""\/a\u007f\u0000\u001f\b\f\n\r\t\"\\é😀\/""#,
    ),
    ("cjson.encode({[10] = 1})", "[null,null,null,null,null,null,null,null,null,1]"),
    ("cjson.encode({1, 2, 3, 4, 5, [12] = 6})", "[1,2,3,4,5,null,null,null,null,null,null,6]"),
    (
        "cjson.encode({{[0] = 1}, {[1.5] = 1}, {7, ['a/'] = 8}})",
        r#"[{"0":1},{"1.5":1},{"1":7,"a\/":8}]"#,
    ),
    ("cjson.encode(setmetatable({[2] = 1}, {__index = function() return 9 end}))", "[null,1]"),
    ("#cjson.encode(cjson.decode(('['):rep(127) .. (']'):rep(127)))", "254"),
    (
        r#"cjson.encode(cjson.decode('{"b":1,"a":2,"cart":[],"zz":null,"user":3}'))"#,
        r#"{"zz":null,"cart":{},"b":1,"user":3,"a":2}"#,
    ),
];

/// Calls that fail with an error that the script can catch, and words of its message.
const ERRORS: &[(&str, &str)] = &[
    ("cjson.decode('')", ""),
    ("cjson.decode('{\"a\":1')", ""),
    ("cjson.decode('[1,]')", ""),
    ("cjson.decode('{1:2}')", ""),
    ("cjson.decode('1 2')", ""),
    (r#"cjson.decode([["\ud83d"]])"#, ""),
    (r#"cjson.decode([["\x"]])"#, ""),
    ("cjson.decode(('['):rep(100000))", ""),
    ("cjson.decode(redis.call('GET', 'absent'))", "boolean"),
    ("cjson.decode(nil)", "nil"),
    ("cjson.decode()", "expected 1 argument"),
    ("cjson.encode(1, 2)", "expected 1 argument"),
    ("cjson.encode({0/0})", "must not be NaN or Inf"),
    ("cjson.encode({[1/0] = 1, a = 1})", "must not be NaN or Inf"),
    ("cjson.encode({type})", "Cannot serialise function: type not supported"),
    ("cjson.encode({[true] = 1})", "table key must be a number or string"),
    ("cjson.encode({[11] = 1})", "excessively sparse array"),
    ("cjson.encode({1, 2, 3, 4, 5, [13] = 6})", "excessively sparse array"),
    ("cjson.encode({[2^30] = 1})", "excessively sparse array"),
    ("local t = {} t.t = t cjson.encode(t)", "excessive nesting"),
];

/// Redis accepts these.
const STRICTER: &[(&str, &str)] = &[
    (r#"cjson.decode('"\255"')"#, "invalid unicode"),
    (r"cjson.encode('\255')", "must be UTF-8"),
    ("cjson.decode('NaN')", "expected value"),
    ("cjson.decode(('['):rep(128) .. (']'):rep(128))", "recursion limit"),
    ("local t = {} for _ = 2, 128 do t = {t} end cjson.encode(t)", "excessive nesting"),
];

fn check_errors(client: &mut RespClient, errors: &[(&str, &str)]) {
    for (call, words) in errors {
        let script = format!("return 'caught ' .. select(2, pcall(function() {call} end))");
        let caught = eval(client, &script, "0").to_string();
        assert!(caught.starts_with("caught ") && caught.contains(words), "{call}: {caught}");
        assert!(eval(client, call, "0").is_error("ERR"), "{call}");
    }
}

fn check_values_and_errors(client: &mut RespClient) {
    for (expression, expected) in VALUES {
        let reply = eval(client, &format!("return {expression}"), "0");
        assert_eq!(reply.to_string(), *expected, "{expression}");
    }
    check_errors(client, ERRORS);
}

#[test]
fn scripts_decode_and_encode_json() {
    let node = Node::alone(&[]);
    check_values_and_errors(&mut node.client());
    check_errors(&mut node.client(), STRICTER);
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn redis_decodes_and_encodes_the_same() {
    let redis = Redis::start(&[]).unwrap();
    check_values_and_errors(&mut redis.client().unwrap());
}
