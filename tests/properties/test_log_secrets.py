"""No secret stays in ``job.log``, and ordinary text stays as it is."""

import json
import string
from urllib.parse import quote, quote_plus

import pytest
from hypothesis import example, given, strategies as st

from gblend.storage.urls import without_secrets

HEAD, TAIL = "madeup01", "value002"
"""Every secret begins and ends with these, so that a part of it is found, too."""

SIGNS = string.ascii_letters + string.digits + string.punctuation + "é"


def secrets(alphabet):
    return st.text(alphabet, max_size=6).filter(lambda text: "://" not in text).map(lambda text: HEAD + text + TAIL)


PASSWORDS, KEYS, TOKENS = secrets(SIGNS), secrets("aZ09+/="), secrets("aZ09_-.")
AROUND = st.sampled_from(["{}", "cannot open {}.", "'{}'", '{{"url":"{}","to":"https://b/c"}}', "<{}>\nnext line"])
PRINTED = st.sampled_from([str, repr, json.dumps, quote, quote_plus, lambda secret: str({"key": secret})])

SECRET_VARIABLES = [
    *("HF_TOKEN", "HF_TOKEN_2", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "WANDB_API_KEY"),
    *("OPENAI_APIKEY", "PGPASSWORD", "MYSQL_PWD", "DB_PASS", "SSH_PASSPHRASE", "GITHUB_PAT", "AZURE_CLIENT_SECRET"),
    *("npm_token", "AZURE_STORAGE_ACCOUNT_KEY", "AZURE_STORAGE_CONNECTION_STRING", "FSSPEC_S3_SECRET"),
]

HOLDERS = {
    "FSSPEC_S3": '{{"secret": "{}", "anon": false}}',
    "FSSPEC_S3A": '{{"client_kwargs": {{"aws_secret_access_key": "{}"}}}}',
    "FSSPEC_GCS": '{{"token": {{"private_key": "-----BEGIN KEY-----\\n{}\\n"}}}}',
    "FSSPEC_ABFS": '{{"connection_string": "AccountName=lab;AccountKey={}"}}',
    "AZURE_STORAGE_CONNECTION_STRING": "AccountName=lab;AccountKey={};EndpointSuffix=example.org",
    "BLOB_SETTINGS": "BlobEndpoint=https://lab.example.org;SharedAccessSignature=sv=2&sig={}&sp=r",
    "AZURE_STORAGE_SAS_TOKEN": "?sv=2&sig={}",
    "DATABASE": "host=db password='{}' user=me",
    "MLFLOW_TRACKING_URI": "postgresql://me:{}@db/mlflow",
    "RAY_JOB_CONFIG_JSON_ENV_VAR": '{{"runtime_env": {{"env_vars": {{"HF_TOKEN": "{}"}}}}}}',
}
"""Variables of which a secret is a part."""

ORDINARY_VARIABLES = {
    "PWD": "/home/me/project",
    "OLDPWD": "/home/me/videos",
    "TOKENIZERS_PARALLELISM": "disabled",
    "AWS_WEB_IDENTITY_TOKEN_FILE": "/var/run/token",
    "GOOGLE_APPLICATION_CREDENTIALS": "/home/me/key.json",
    "MONKEY": "capuchin",
    "PROXY_BYPASS": "localhost",
    "SHORT_KEY": "epoch",
    "FSSPEC_S3": '{"profile": "research", "client_kwargs": {"region_name": "eu-west-1"}, "key": null}',
    "AZURE_STORAGE_CONNECTION_STRING": "AccountName=laboratory;EndpointSuffix=example.org",
    "NO_JSON": "{unclosed",
}
ORDINARY_WORDS = [
    *("/home/me/project", "/home/me/videos", "disabled", "/var/run/token", "/home/me/key.json", "capuchin"),
    *("localhost", "epoch", "research", "eu-west-1", "laboratory", "me@example.org", "12:30:05", "lab:Mine(a=1)"),
    *("transformers:openai/whisper-tiny@main", "git@example.org:lab/code.git", "ssh://git@example.org:22/a@b"),
    *("abfs://videos@lab.example.org/a.mp4", "hf://datasets/lab/clips@main/a.mp4", "file://C:/clips/a@2x.png"),
    *("s3://bucket/10:30/a@2x.png", "s3://arn:aws:s3:eu-west-1:1:accesspoint/lab/a@2x.png", "https://host?to=me@lab"),
    *("https://example.org/@me", "http://127.0.0.1:8265/a@b?page=2", "http://[::1]:80/a@b", "https://host/a:b@c"),
    '{"url":"http://host:80","mail":"me@example.org"}',
]


def assert_masked(text, environment):
    cleaned = without_secrets(text, environment)
    assert HEAD not in cleaned
    assert TAIL not in cleaned
    return cleaned


@pytest.mark.guarantee("own-files")
@given(
    scheme=st.sampled_from(["https", "HTTP", "postgresql+psycopg2", "redis", "s3", "git+https"]),
    user=st.sampled_from(["me", "", "me@example.org"]),
    password=PASSWORDS,
    place=st.sampled_from(["host", "127.0.0.1:5432/mlflow", "[::1]/a?page=2"]),
    around=AROUND,
)
@example(scheme="postgresql", user="me", password=f"{HEAD}@{TAIL}", place="host/mlflow", around="{}")
@example(scheme="postgresql", user="me", password=f"{HEAD}/{TAIL}", place="host/mlflow", around="{}")
@example(scheme="https", user="me", password=f"{HEAD}?sig={TAIL}", place="host/a", around="{}")
def test_the_password_of_a_url_is_masked_and_its_address_stays(scheme, user, password, place, around):
    cleaned = assert_masked(around.format(f"{scheme}://{user}:{password}@{place}"), {})
    assert cleaned == around.format(f"{scheme}://***@{place}")


@given(scheme=st.sampled_from(["http", "https", "git+https"]), token=TOKENS, around=AROUND)
def test_a_token_in_place_of_the_user_is_masked(scheme, token, around):
    cleaned = assert_masked(around.format(f"{scheme}://{token}@host:443/code.git@main"), {})
    assert cleaned == around.format(f"{scheme}://***@host:443/code.git@main")


@given(name=st.sampled_from(["X-Amz-Signature", "sig", "token", "api_key"]), key=KEYS, around=AROUND)
def test_the_signature_of_a_link_is_removed(name, key, around):
    cleaned = assert_masked(around.format(f"https://host/a.mp4?v=7&{name}={quote_plus(key)}"), {})
    assert cleaned == around.format("https://host/a.mp4?v=7")


@given(secret=PASSWORDS, printed=PRINTED, around=AROUND, end=st.sampled_from(["", "\n"]))
def test_the_value_of_a_secret_variable_is_masked_however_it_is_printed(secret, printed, around, end):
    for name in SECRET_VARIABLES:
        assert_masked(around.format(printed(secret + end)), {name: secret + end})
        assert_masked(around.format(secret), {name: secret + end, "OTHER_TOKEN": HEAD})


@given(key=KEYS, printed=PRINTED, around=AROUND)
def test_a_secret_within_a_variable_is_masked_alone_and_in_its_place(key, printed, around):
    for name, holder in HOLDERS.items():
        environment = {name: holder.format(key)}
        assert_masked(around.format(printed(key)), environment)
        assert_masked(around.format(environment), environment)


@given(words=st.permutations(ORDINARY_WORDS), space=st.sampled_from([" ", "\n", ", "]), prose=st.text(SIGNS + " "))
def test_ordinary_text_stays(words, space, prose):
    text = space.join([*words, prose.replace("/", "")])
    assert without_secrets(text, ORDINARY_VARIABLES) == text
