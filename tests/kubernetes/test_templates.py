"""Tests for the rendered chart. They need Helm but not a cluster."""

import json
import shutil
import subprocess
import tomllib
from typing import Any

import pytest
import yaml

from service.settings.sources import CLIENT_VARIABLES
from tests.support.containers import TOP, run
from tests.support.kubernetes import CHART

pytestmark = [
    pytest.mark.gate,
    pytest.mark.skipif(not shutil.which("helm"), reason="helm is not on PATH"),
]

EVERYTHING = (
    "monitoring.serviceMonitor=true,monitoring.rules=true,monitoring.dashboard=true",
    "monitoring.labels.release=prometheus,backup.to=s3://bucket,backup.existingSecret=s3",
    "backup.keySecret=age",
    "settings.workers=2,settingsSecret=more,podLabels.team=a,podAnnotations.note=b",
    "image.pullSecrets={pull},nodeSelector.disk=ssd,tolerations[0].operator=Exists",
    "priorityClassName=high,storage.className=fast,serviceAccountAnnotations.role=backups",
)


def render(*values: str) -> dict[str, Any]:
    """The objects of a release, by ``kind/name``."""
    options = [f"--set={value}" for value in values]
    text = run(["helm", "template", "kvorum", str(CHART), "--namespace=shop", *options])
    objects = filter(None, yaml.safe_load_all(text))
    return {f"{manifest['kind']}/{manifest['metadata']['name']}": manifest for manifest in objects}


def pod_of(objects: dict[str, Any], key: str = "StatefulSet/kvorum") -> Any:
    """Return an object's pod spec."""
    return objects[key]["spec"]["template"]["spec"]


@pytest.mark.parametrize("values", [(), EVERYTHING, ("tls.issuerRef.name=internal",)])
def test_rendering_is_repeatable(values: tuple[str, ...]) -> None:
    """The chart passes ``helm lint``, and no template contains a Secret or queries the cluster."""
    run(["helm", "lint", "--strict", str(CHART), *(f"--set={value}" for value in values)])
    objects = render(*values)
    assert objects == render(*values)
    assert [key for key in objects if key.startswith("Secret/")] == []
    assert [path for path in CHART.glob("templates/*") if "lookup" in path.read_text()] == []


def test_every_pod_gets_the_custom_labels_and_annotations() -> None:
    """Admission policies often require them. The Services must still select only the nodes."""
    objects = render(*EVERYTHING, r"podLabels.app\.kubernetes\.io/component=node")
    node = objects["StatefulSet/kvorum"]["spec"]["template"]
    for pod in (
        node,
        objects["Job/kvorum-prepare"]["spec"]["template"],
        objects["CronJob/kvorum-renew"]["spec"]["jobTemplate"]["spec"]["template"],
        objects["Pod/kvorum-test"],
    ):
        labels = pod["metadata"]["labels"]
        assert (labels["team"], labels["app.kubernetes.io/name"]) == ("a", "kvorum")
        assert pod["metadata"]["annotations"]["note"] == "b"
        assert ("app.kubernetes.io/component" in labels) == (pod is node)


def test_the_chart_has_the_version_of_the_server() -> None:
    """The chart's Jobs depend on this version's CLI, so it must be the default image."""
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    version = tomllib.loads((TOP / "service/pyproject.toml").read_text())["project"]["version"]
    assert chart["version"] == chart["appVersion"] == version
    assert pod_of(render())["containers"][0]["image"] == f"kvorum:{version}"
    assert pod_of(render("image.tag=7"))["containers"][0]["image"] == "kvorum:7"


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ("image.repository=", "repository"),
        ("replicas=2", "1, 3, 5, 7"),
        ("replicaCount=3", "replicaCount"),
        ("storage.size=8", "size"),
        ("backup.to=/backups", "s3://"),
        ("tls.issuerRef.kind=Issuer", "name"),
        ("tls.issuerRef.name=a,tls.existingSecret=b", "set only one of them"),
        ("settings.peer_tls_shared=false", "settings.peer_tls_shared can't be set"),
        ("settings.KVORUM_WORKERS=2", "such as log_level"),
    ],
)
def test_invalid_chart_values_are_explained(value: str, message: str) -> None:
    argv = ["helm", "template", "kvorum", str(CHART), f"--set={value}"]
    done = subprocess.run(argv, capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert message in done.stderr


def test_changing_replicas_leaves_the_pod_template_unchanged() -> None:
    """The PodDisruptionBudget doesn't change either."""
    sizes = [render(f"replicas={replicas}") for replicas in (1, 3, 5)]
    assert (
        len({json.dumps(rendered["StatefulSet/kvorum"]["spec"]["template"]) for rendered in sizes})
        == 1
    )
    assert {
        rendered["PodDisruptionBudget/kvorum"]["spec"]["maxUnavailable"] for rendered in sizes
    } == {1}
    assert [rendered["ConfigMap/kvorum"]["data"]["expect"] for rendered in sizes] == ["1", "3", "5"]


def test_a_setting_with_a_null_value_is_omitted_from_the_manifests() -> None:
    """In Helm, null unsets a value from an earlier upgrade."""
    assert render("settings.workers=null") == render()


def test_server_variables_in_the_pod_template_are_documented_settings() -> None:
    """An unknown variable would prevent the nodes from starting."""
    page = (TOP / "docs/reference/configuration.md").read_text()
    variables = pod_of(render(*EVERYTHING))["containers"][0]["env"]
    names = {variable["name"] for variable in variables} - CLIENT_VARIABLES - {"POD_NAME", "POD_IP"}
    settings = {name.removeprefix("KVORUM_").lower() for name in names}
    assert {"workers", "backup_to", "expect"} <= settings
    for setting in settings:
        assert f"| `{setting}` |" in page or f"| `{setting.removesuffix('_file')}` |" in page


def test_nodes_and_jobs_get_minimal_permissions() -> None:
    """Nodes can't access the CA. Jobs can only modify the certificate and can't list anything."""
    objects = render()
    assert "authority" not in json.dumps(pod_of(objects))
    assert pod_of(objects)["automountServiceAccountToken"] is False
    for role, verbs in (("hooks", {"get", "create", "update"}), ("renew", {"get", "update"})):
        rules = objects[f"Role/kvorum-{role}"]["rules"]
        assert {verb for rule in rules for verb in rule["verbs"]} == verbs
        assert all("resourceNames" in rule for rule in rules if rule["verbs"] != ["create"])
        changed = [rule["resourceNames"] for rule in rules if "update" in rule["verbs"]]
        assert changed == [["kvorum-tls"]]


def test_the_chart_grants_no_access_to_secrets_if_the_user_supplies_them() -> None:
    objects = render("token.existingSecret=my-token,tls.existingSecret=my-tls")
    volumes = [
        volume["secret"]["secretName"]
        for volume in pod_of(objects)["volumes"]
        if "secret" in volume
    ]
    assert volumes == ["my-tls", "my-token"]
    assert "initContainers" not in pod_of(objects, "Job/kvorum-prepare")
    assert "CronJob/kvorum-renew" not in objects
    assert "secrets" not in json.dumps([objects[key] for key in objects if key.startswith("Role")])


def test_the_https_only_option_removes_plain_http_from_all_manifests() -> None:
    """Only the unused setting ``api_bind`` still names the port. Jobs don't get the nodes' key."""
    objects = render("httpsOnly=true,monitoring.serviceMonitor=true,networkPolicy.enabled=true")
    text = json.dumps(objects).replace("0.0.0.0:8500", "")
    assert [word for word in ("8500", '"http"', '"HTTP"', "http:") if word in text] == []
    assert {"name": "KVORUM_API_HTTP", "value": "false"} in pod_of(objects)["containers"][0]["env"]
    for pod in (pod_of(objects, "Job/kvorum-prepare"), objects["Pod/kvorum-test"]["spec"]):
        assert [file["key"] for file in pod["volumes"][0]["secret"]["items"]] == ["ca.crt"]


def test_the_network_policy_lets_jobs_reach_the_api_port_but_not_the_peer_port() -> None:
    """An empty list of sources would admit everybody."""
    objects = render("networkPolicy.enabled=true,networkPolicy.clients=null")
    peers, api = objects["NetworkPolicy/kvorum"]["spec"]["ingress"]
    job = objects["Job/kvorum-prepare"]["spec"]["template"]["metadata"]["labels"]
    assert peers["from"] == [{"podSelector": objects["StatefulSet/kvorum"]["spec"]["selector"]}]
    assert api["from"] == [{"podSelector": {"matchLabels": job}}]


def test_cert_manager_certificate_has_valid_fields() -> None:
    """The fields are those of ``CertificateSpec`` in the API cert-manager.io/v1."""
    objects = render("tls.issuerRef.kind=ClusterIssuer,tls.issuerRef.name=internal")
    assert objects["Certificate/kvorum"]["spec"] == {
        "secretName": "kvorum-tls",
        "issuerRef": {"kind": "ClusterIssuer", "name": "internal"},
        "commonName": "kvorum",
        "dnsNames": ["kvorum", "kvorum.shop", "kvorum.shop.svc"],
        "duration": "2160h",
        "usages": ["digital signature", "server auth", "client auth"],
        "privateKey": {"algorithm": "ECDSA", "size": 256, "rotationPolicy": "Always"},
    }
    assert "authority" not in json.dumps(objects)


def test_the_chart_includes_monitoring_files_and_scrapes_each_pod_once() -> None:
    """The files are included verbatim, and unready pods are scraped too."""
    objects = render(*EVERYTHING)
    rules = objects["PrometheusRule/kvorum"]
    monitor = objects["ServiceMonitor/kvorum"]
    assert rules["spec"] == yaml.safe_load((CHART / "files/alerts.yaml").read_text())
    dashboard = objects["ConfigMap/kvorum-dashboard"]["data"]["kvorum.json"]
    assert dashboard == (CHART / "files/dashboard.json").read_text()
    assert {manifest["metadata"]["labels"]["release"] for manifest in (rules, monitor)} == {
        "prometheus"
    }
    wanted = monitor["spec"]["selector"]["matchLabels"].items()
    selected = [key for key in objects if wanted <= objects[key]["metadata"]["labels"].items()]
    assert selected == ["Service/kvorum-peers"]
