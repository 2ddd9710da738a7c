"""Mistakes in `aquifer users`, `acls` and `quotas` are refused before a broker is asked."""

import shlex

import pytest
from aquifer_admin import cli
from aquifer_admin.access.selection import Selection, check_effective, doubts_about, operation_of
from aquifer_admin.output.errors import UsageError
from aquifer_admin.terminal.passwords import read_password
from aquifer_core.cluster_metadata.access import Operation, ResourceType

SECRET = "Tr0ub4dor"
GRANT = "acls create --principal a"


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("acls create --topic t --operation read", "give --principal"),
        (f"{GRANT} --topic t", "give either --operation"),
        (f"{GRANT} --topic t --producer --operation read", "give either --operation"),
        (f"{GRANT} --topic t --operation consume", "unknown operation"),
        (f"{GRANT} --group g --operation write", "write does not apply to --group"),
        (f"{GRANT} --topic t --consumer", "needs --group"),
        (f"{GRANT} --group g --consumer", "need --topic"),
        (f"{GRANT} --topic t --group g --producer", "--group has no effect"),
        (f"{GRANT} --topic t --operation write --idempotent", "needs --producer"),
        (f"{GRANT} --topic 't*' --producer", "--prefixed"),
        (f"{GRANT} --group '*' --prefixed --operation read", "is no prefix"),
        (f"{GRANT} --cluster --prefixed --operation all", "does not apply"),
        (f"{GRANT} --topic '' --producer", "must not be empty"),
        (f"{GRANT} --topic t --producer --host localhost", "invalid host"),
        (f"{GRANT} --topic t --producer --allow --deny", "cannot be used together"),
        ("acls create --principal user:a --topic t --producer", "write User:NAME"),
        ("acls create --principal '' --topic t --producer", "write User:NAME"),
        (f"{GRANT} --topic a,b --producer", "repeat --topic"),
        (f"{GRANT} --topic 'a ' --producer", "no topic can match"),
        (f"{GRANT} --topic a/ --prefixed --producer", "no topic can match"),
        (f"{GRANT} --topic .. --producer", "no topic can match"),
        (f"{GRANT} --topic {'t' * 250} --prefixed --producer", "longer than 249"),
        (f"{GRANT} --topic t --producer --host 0.0.0.0", "for every host"),
        ("acls create --principal User:a,User:b --topic t --producer", "repeat --principal"),
        ("acls explain --principal a --operation read --topic a,b", "no topic can match"),
        ("acls delete --yes", "give --principal"),
        ("acls delete --principal a --yes", "give --principal, and --topic"),
        ("acls delete --all --operation read --yes", "--all needs"),
        ("acls delete --all --principal a --producer --yes", "cannot be used together"),
        ("acls explain --principal a --operation read --topic a --topic b", "give one"),
        ("acls explain --principal a --operation all --topic a", "does not apply"),
        ("acls explain --principal a --operation read --topic a --host h", "IP address"),
        ("acls list --property linger.ms=1", "no effect"),
        (f"users create a {SECRET}", "give one user"),
        (f"users create a --password {SECRET}", "No such option"),
        (f"users create a --password={SECRET}", "No such option"),
        (f"users create a --password-file {SECRET}", "No such file"),
        (f"users create a --mechanism {SECRET}", "must be SCRAM"),
        ("users create User:a", "without User:"),
        ("users create ''", "1 to 1024 bytes"),
        ("users create a --iterations 1", "4096"),
        ("quotas create producer_byte_rate=1", "give --user"),
        ("quotas create --user a --default-user producer_byte_rate=1", "cannot be used together"),
        ("quotas create --user '*' producer_byte_rate=1", "--default-user"),
        ("quotas create --user a rate=1", "unknown quota"),
        ("quotas create --user a producer_byte_rate", "above 0"),
        ("quotas create --user a producer_byte_rate=0", "above 0"),
        ("quotas create --user a request_percentage=nan", "above 0"),
        ("quotas create --user a producer_byte_rate=8Mbps", "not bits"),
        ("quotas create --user a producer_byte_rate=1,consumer_byte_rate=1", "with spaces"),
        ("quotas create --user a producer_byte_rate=1 producer_byte_rate=2", "once"),
        ("quotas delete --yes", "give --user"),
        ("quotas delete --user '' --client-id c --yes", "must not be empty"),
        ("quotas delete --user a --user b --yes", "give one --user"),
    ],
)
def test_wrong_usage(capsys, line, message):
    assert cli.main([*shlex.split(line), "--metadata=127.0.0.1:1"]) == 2
    out, err = capsys.readouterr()
    assert (out, err.count("\n")) == ("", 1)
    assert message in err
    assert SECRET not in err


@pytest.mark.parametrize("text", ["describe-configs", "DESCRIBE_CONFIGS", "DescribeConfigs"])
def test_an_operation_has_kafkas_spellings(text):
    assert operation_of(text) is Operation.DESCRIBE_CONFIGS


@pytest.mark.parametrize(
    ("principal", "kind", "name", "doubts"),
    [
        ("User:CN=*.example.com,O=Shop", ResourceType.TOPIC, "..", 0),
        ("User:system:serviceaccount:shop:billing", ResourceType.GROUP, "a/b c", 0),
        ("User:svc-*", ResourceType.GROUP, "a,b", 2),
    ],
)
def test_unusual_names_are_accepted(principal, kind, name, doubts):
    [acl] = Selection(
        principals=[principal],
        resources=[(kind, name)],
        operations=[Operation.READ],
        hosts=["0.0.0.0/0"],
        prefixed=True,
    ).exact()
    check_effective(acl)
    assert len(list(doubts_about(acl))) == doubts


def test_addresses_are_stored_as_java_prints_them():
    wanted = Selection(
        principals=["User:a"],
        resources=[(ResourceType.TOPIC, "t")],
        operations=[Operation.READ],
        hosts=["::1", "::ffff:192.0.2.1", "2001:db8::/32"],
    )
    stored = wanted.exact()
    assert [each.host for each in stored] == ["0:0:0:0:0:0:0:1", "192.0.2.1", "2001:db8::/32"]
    assert wanted.among([stored[0]._replace(host="::1")])


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize("end", ["", "\n", "\r\n", "\n \n"])
def test_a_password_file_as_editors_save_it(tmp_path, encoding, end):
    (file := tmp_path / "password").write_bytes(f'pä ss#"{end}'.encode(encoding))
    assert read_password(str(file)) == 'pä ss#"'


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"\n", "is empty"),
        (b"Tr0ub4dor\nmore\n", "several lines"),
        (b"Tr0ub4dor \r\n", "white space"),
        (b"Tr0ub4dor\x1b[D", "unprintable"),
        (b"Tr0ub4dor\xe4", "save the file as UTF-8"),
        (b"Tr0ub4dor" * 500, "more than 4096 bytes"),
    ],
    ids=range(6),
)
def test_a_doubtful_password_is_refused(tmp_path, data, message):
    (file := tmp_path / "password").write_bytes(data)
    with pytest.raises(UsageError, match=message) as raised:
        read_password(str(file))
    assert SECRET not in str(raised.value)
