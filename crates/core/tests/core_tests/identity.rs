//! Tests how snapshot usernames and hostnames are resolved, including CEL expressions and identity changes.
use holdfast_core::identity::{
    Change, Defaults, InForce, InvalidIdentity, Overrides, PolicyContext, SourceIdentity, check_name,
    expression, in_force, is_cluster, namespace_of, recorded_namespace, resolve,
};
use proptest::prelude::*;
use std::collections::BTreeMap;

fn labels() -> BTreeMap<String, String> {
    BTreeMap::from([("team".to_owned(), "ops".to_owned())])
}

fn context<'a>(
    labels: &'a BTreeMap<String, String>,
    cluster: Option<&'a str>,
    shared: bool,
) -> PolicyContext<'a> {
    PolicyContext {
        namespace: "shop",
        policy: "web",
        labels: Some(labels),
        annotations: None,
        cluster,
        shared,
    }
}

fn named(username: &str, hostname: &str) -> SourceIdentity {
    SourceIdentity {
        username: username.to_owned(),
        hostname: hostname.to_owned(),
    }
}

#[test]
fn policy_overrides_expressions_which_override_defaults() {
    let labels = labels();
    let plain = context(&labels, None, false);
    assert_eq!(
        resolve(Overrides::default(), Defaults::default(), &plain),
        Ok(named("web", "shop"))
    );
    let with_cluster = context(&labels, Some("lab"), false);
    assert_eq!(
        resolve(Overrides::default(), Defaults::default(), &with_cluster),
        Ok(named("web", "shop.lab"))
    );
    let expressions = Defaults {
        username: Some("namespace + '-' + policyName"),
        hostname: Some("has(labels.team) ? labels.team + '.' + cluster : namespace"),
    };
    assert_eq!(
        resolve(Overrides::default(), expressions, &with_cluster),
        Ok(named("shop-web", "ops.lab"))
    );
    let overrides = Overrides {
        username: Some("me"),
        hostname: None,
    };
    assert_eq!(
        resolve(overrides, expressions, &with_cluster),
        Ok(named("me", "ops.lab"))
    );
}

#[test]
fn invalid_name_error_starts_with_field() {
    let labels = labels();
    let context = context(&labels, None, false);
    for (expression, part) in [
        ("", "is empty"),
        ("namespace +", "is not valid CEL"),
        (
            "name",
            "uses the unknown variable name; available variables: namespace, policyName",
        ),
        ("labels.owner", "cannot be evaluated"),
        ("1 + 1", "must return a string"),
        ("''", "is empty"),
        ("'a\\nb'", "contains a control character"),
        ("'a@b'", "contains '@'"),
        ("['x'].map(namespace, 'a')[0]", "uses a loop"),
        ("labels.exists(k, k == 'team') ? 'a' : 'b'", "uses a loop"),
        ("nothing(namespace)", "cannot be evaluated"),
    ] {
        let defaults = Defaults {
            username: Some(expression),
            hostname: None,
        };
        let error = resolve(Overrides::default(), defaults, &context)
            .unwrap_err()
            .to_string();
        assert!(error.starts_with("spec.identityDefaults.usernameExpr"), "{error}");
        assert!(error.contains(part), "{expression}: {error}");
    }
    for name in ["", "a@b", "a:b", "a/b", "-a", " a", "a\u{7}", &"a".repeat(254)] {
        let overrides = Overrides {
            username: None,
            hostname: Some(name),
        };
        let error = resolve(overrides, Defaults::default(), &context)
            .unwrap_err()
            .to_string();
        assert!(error.starts_with("spec.identity.hostname"), "{error}");
    }
    assert_eq!(check_name("Ops Team"), Ok(()));
}

#[test]
fn namespace_is_aliased_only_as_a_variable() {
    let labels = BTreeMap::from([("namespace".to_owned(), "label".to_owned())]);
    let context = context(&labels, None, false);
    for (text, result) in [
        ("namespace", "shop"),
        ("(namespace)+'-'+namespace", "shop-shop"),
        ("'namespace'", "namespace"),
        ("\"a namespace\" + namespace", "a namespaceshop"),
        ("'it\\'s namespace' + namespace", "it's namespaceshop"),
        ("r'\\' + namespace + 'namespace'", "\\shopnamespace"),
        ("labels.namespace", "label"),
        ("labels . namespace + namespace", "labelshop"),
        ("labels['namespace']", "label"),
        ("namespace // namespace's\n + '.namespace'", "shop.namespace"),
    ] {
        assert_eq!(
            expression::evaluate(text, &context),
            Ok(result.to_owned()),
            "{text}"
        );
    }
    for text in ["__namespace__", "'''namespace'''", "namespaces"] {
        assert!(expression::check(text).is_err(), "{text}");
    }
}

#[test]
fn shared_repository_rejects_hostname_of_other_namespace() {
    let labels = labels();
    let shared = context(&labels, Some("lab"), true);
    for (hostname, allowed) in [
        ("shop", true),
        ("shop.lab", true),
        ("bank", false),
        ("bank.lab", false),
        ("shop.other", false),
        ("lab", false),
        ("shoplab", false),
    ] {
        let overrides = Overrides {
            username: None,
            hostname: Some(hostname),
        };
        let quoted = format!("'{hostname}'");
        let defaults = Defaults {
            username: None,
            hostname: Some(&quoted),
        };
        for (result, field) in [
            (
                resolve(overrides, Defaults::default(), &shared),
                "spec.identity.hostname resolves to",
            ),
            (
                resolve(Overrides::default(), defaults, &shared),
                "spec.identityDefaults.hostnameExpr resolves to",
            ),
        ] {
            match result {
                Ok(named) => assert!(allowed && named.hostname == hostname, "{hostname}"),
                Err(error) => assert!(
                    !allowed && error.to_string().starts_with(field),
                    "{hostname}: {error}"
                ),
            }
        }
    }
    assert_eq!(namespace_of("shop.lab", Some("lab")), "shop");
    assert_eq!(namespace_of("shop.lab", None), "shop.lab");
    assert_eq!(namespace_of("shoplab", Some("lab")), "shoplab");
    // Only the cluster suffix is removed.
    assert_eq!(namespace_of("a.b.lab", Some("lab")), "a.b");
}

#[test]
fn identity_change_requires_approval() {
    let old = named("web", "shop");
    let new = named("me", "shop");
    let requested = |named: &SourceIdentity| Ok(named.clone());
    assert_eq!(
        in_force(requested(&new), None, Change::NotApproved),
        Ok(InForce::Requested(new.clone()))
    );
    assert_eq!(
        in_force(requested(&old), Some(old.clone()), Change::NotApproved),
        Ok(InForce::Requested(old.clone()))
    );
    let kept = in_force(requested(&new), Some(old.clone()), Change::NotApproved).unwrap();
    assert_eq!(kept.named(), &old);
    assert!(matches!(kept, InForce::Kept { .. }));
    // A failing expression does not stop a policy that already has snapshots.
    for change in [Change::NotApproved, Change::Approved] {
        let kept = in_force(Err(InvalidIdentity("no".to_owned())), Some(old.clone()), change).unwrap();
        assert_eq!(kept.named(), &old);
    }
    assert_eq!(
        in_force(Err(InvalidIdentity("no".to_owned())), None, Change::Approved),
        Err(InvalidIdentity("no".to_owned()))
    );
    assert_eq!(
        in_force(requested(&new), Some(old), Change::Approved),
        Ok(InForce::Requested(new))
    );
}

#[test]
fn recorded_namespace_ignores_cluster_suffix() {
    for hostname in ["shop", "shop.lab", "shop.lab.old"] {
        assert_eq!(recorded_namespace(hostname), "shop");
    }
    assert_eq!(recorded_namespace("shoplab"), "shoplab");
}

#[test]
fn cluster_name_is_a_dns_label() {
    for (name, valid) in [
        ("lab", true),
        ("lab-2", true),
        ("", false),
        ("a.b", false),
        ("Lab", false),
        ("-a", false),
        ("a-", false),
    ] {
        assert_eq!(is_cluster(name), valid, "{name}");
    }
    assert!(is_cluster(&"a".repeat(32)) && !is_cluster(&"a".repeat(33)));
}

#[test]
fn expression_limits_are_enforced() {
    let doubling = format!("{}[0]", "['x'].map(a, a + a)".repeat(2));
    for text in [
        "(".repeat(1000),
        "a".repeat(1025),
        format!("namespace{}", " + namespace".repeat(25)),
        format!("{}true", "!".repeat(900)),
        format!("{}'x'", "true ? 'a' : ".repeat(9)),
        doubling,
    ] {
        assert!(expression::check(&text).is_err(), "{text}");
    }
    // Expressions at the limits fit a thread's stack.
    let labels = labels();
    let context = context(&labels, None, false);
    for (text, result) in [
        (
            format!("{}namespace{}", "(".repeat(8), ")".repeat(8)),
            "shop".to_owned(),
        ),
        (
            format!("namespace{}", " + namespace".repeat(24)),
            "shop".repeat(25),
        ),
        (format!("{}'b'", "false ? 'a' : ".repeat(8)), "b".to_owned()),
        (format!("{}'x'", "'x' + ".repeat(23)), "x".repeat(24)),
    ] {
        assert_eq!(expression::evaluate(&text, &context), Ok(result), "{text}");
    }
    let deep = format!("{}namespace{}", "(".repeat(9), ")".repeat(9));
    assert!(expression::check(&deep).is_err());
    let many = format!("{}true ? 'a' : 'b'", "!".repeat(20));
    assert!(expression::evaluate(&many, &context).is_ok());
}

#[test]
fn in_operator_counts_toward_limit() {
    // Use a small stack, which an unchecked expression would overflow.
    let thread = std::thread::Builder::new().stack_size(512 * 1024).spawn(|| {
        let labels = labels();
        let context = context(&labels, None, false);
        for chain in [
            "1 in ", "1in ", "1\tin\n", "0x1in ", "1uin ", "1e1in ", "a'\\'in ",
        ] {
            let count = 1024 / chain.len() - 1;
            let text = format!("{}1", chain.repeat(count));
            let error = expression::check(&text).unwrap_err();
            assert!(
                matches!(error, expression::ExpressionError::TooManyOperators(_)),
                "{error}"
            );
            let within = format!("{}1", chain.repeat(8));
            assert!(
                expression::evaluate(&within, &context).is_err(),
                "no name, and no crash"
            );
        }
        // Words that only contain `in` are not operators.
        let text = format!("'{}'", "inn ".repeat(60).trim());
        assert!(expression::evaluate(&text, &context).is_ok());
        let text = "'team' in labels ? 'an inn' : namespace";
        assert_eq!(expression::evaluate(text, &context), Ok("an inn".to_owned()));
    });
    thread.unwrap().join().unwrap();
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]
    #[test]
    fn arbitrary_expression_never_panics_or_yields_invalid_name(text in "[a-z0-9 '\"+.?:(){},\\[\\]\\\\!=<>&|@\u{0}\u{7f}é-]{0,80}") {
        let labels = labels();
        let context = context(&labels, Some("lab"), true);
        let defaults = Defaults { username: Some(&text), hostname: None };
        if let Ok(named) = resolve(Overrides::default(), defaults, &context) {
            prop_assert!(check_name(&named.username).is_ok());
        }
    }
}

#[test]
fn variable_references_come_from_syntax_tree() {
    let names = |text: &str| expression::references_variable(text, "cluster");
    assert!(names("cluster") && names("has(labels.a) ? labels.a : namespace + cluster"));
    for text in [
        "'cluster'",
        "labels.cluster",
        "namespace // cluster",
        "cluster +",
        "labels['cluster']",
    ] {
        assert!(!names(text), "{text}");
    }
}

#[test]
fn pattern_finds_the_longest_existing_namespace() {
    use holdfast_core::identity::pattern::Pattern;
    let owner = |pattern: &Pattern, user, host| {
        pattern.namespace_of(&named(user, host), |n| ["a", "a-b"].contains(&n))
    };
    let prefixed = Pattern::new(Some("namespace + '-' + policyName"), "'main'", None).unwrap();
    assert_eq!(owner(&prefixed, "a-x-y", "main").unwrap(), "a");
    assert_eq!(owner(&prefixed, "a-b-c", "main").unwrap(), "a-b");
    assert_eq!(owner(&prefixed, "a-x", "other"), None);
    assert_eq!(owner(&prefixed, "ab-x", "main"), None);
    let in_hostname = Pattern::new(None, "'k8s-' + namespace", None).unwrap();
    assert_eq!(owner(&in_hostname, "db", "k8s-a").unwrap(), "a");
    assert_eq!(Pattern::new(None, "'main'", None), None);
    assert_eq!(Pattern::new(None, "namespace", None), None);
}
