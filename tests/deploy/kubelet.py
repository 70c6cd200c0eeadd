"""A substitute for the kubelet and the cluster's DNS, for tests/deploy/chart.

It runs each scheduled pod as a local process, with the pod's command, variables, volumes, probes
and preStop hook. A pod has its own loopback address. Its volumes are directories, and their paths
replace the mount paths. A pod that crashes, or whose hook fails, ends the test.
"""
import base64
import http.client
import json
import os
import re
import shlex
import shutil
import socket
import ssl
import subprocess
import threading
import time
import traceback
import urllib.parse
import urllib.request


class Api:
    """A client of the API server."""

    def __init__(self, server, authority, token):
        self.server, self.token = server, token
        self.tls = ssl.create_default_context(cafile=authority)

    def call(self, method, path, body=None):
        media = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": media}
        request = urllib.request.Request(self.server + path, body and json.dumps(body).encode(), headers, method=method)
        with urllib.request.urlopen(request, context=self.tls, timeout=60) as response:
            return json.load(response)

    def list(self, path):
        return self.call("GET", path)["items"]


def selects(selector, item):
    return selector["matchLabels"].items() <= item["metadata"]["labels"].items()


def https_status(ip, port, path, timeout_s, authority=None, name=None, token=None, form=None):
    """The status of a GET, or of the POST of a form. Without an authority the certificate is not checked, as in a probe."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if authority:
        tls.load_verify_locations(cadata=authority)
    else:
        tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    connection = http.client.HTTPConnection(ip, port)
    with tls.wrap_socket(socket.create_connection((ip, port), timeout_s), server_hostname=name) as connection.sock:
        headers = {"Authorization": f"Bearer {token}"} if token else {}
        if form:
            headers["Content-Type"] = "application/x-www-form-urlencoded"
        connection.request("POST" if form else "GET", path, form and urllib.parse.urlencode(form), headers)
        return connection.getresponse().status


def in_background(function):
    """Runs a function in a thread. An error ends the process."""
    def guarded():
        try:
            function()
        except Exception:
            traceback.print_exc()
            os._exit(1)
    threading.Thread(target=guarded, daemon=True).start()


class Kubelet:
    """Watches the API server, and starts a Pod for each pod that has a host."""

    def __init__(self, api, work):
        self.api, self.work, self.pods, self.objects = api, work, {}, {}
        self.addresses = {"localhost": "127.0.0.1"}
        (work / "exec").mkdir()
        in_background(self.watch)

    def running(self):
        """The pods of the nodes that run."""
        pods = [pod for pod in list(self.pods.values()) if pod.process and not pod.is_stopped and pod.ports]
        return sorted(pods, key=lambda pod: pod.name)

    def watch(self):
        while True:
            pods = self.api.list("/api/v1/pods")
            self.objects = {(kind, one["metadata"]["namespace"], one["metadata"]["name"]): one
                            for kind in ("secrets", "configmaps", "services") for one in self.api.list(f"/api/v1/{kind}")}
            for pod in pods:
                uid = pod["metadata"]["uid"]
                if uid in self.pods:
                    self.pods[uid].object = pod
                elif "nodeName" in pod["spec"]:
                    # As in a cluster, a pod returns with another address.
                    self.pods[uid] = Pod(self, pod, f"127.0.1.{len(self.pods) + 1}")
                    self.write_hosts()
                    in_background(self.pods[uid].live)
            time.sleep(0.6)

    def write_hosts(self):
        for pod in self.pods.values():
            spec = pod.object["spec"]
            if "subdomain" not in spec or "deletionTimestamp" in pod.object["metadata"]:
                continue
            service = self.objects["services", pod.namespace, spec["subdomain"]]["spec"]
            assert service["clusterIP"] == "None" and service["publishNotReadyAddresses"], service
            assert selects({"matchLabels": service["selector"]}, pod.object), service
            self.addresses[f"{spec['hostname']}.{spec['subdomain']}.{pod.namespace}.svc"] = pod.ip
        # The file is mounted, so it is changed in place. It never shrinks, and its lines keep their places.
        with open(self.work / "hosts", "r+", encoding="utf-8") as hosts:
            hosts.write("".join(f"{ip:16}{name}\n" for name, ip in self.addresses.items()))


class Pod:
    """A pod of one container."""

    def __init__(self, kubelet, pod, ip):
        self.kubelet, self.object, self.ip = kubelet, pod, ip
        self.name, self.namespace = pod["metadata"]["name"], pod["metadata"]["namespace"]
        self.path = f"/api/v1/namespaces/{self.namespace}/pods/{self.name}"
        [self.container] = pod["spec"]["containers"]
        self.ports = {port["name"]: port["containerPort"] for port in self.container.get("ports", [])}
        self.folder, self.log = kubelet.work / "pods" / pod["metadata"]["uid"], kubelet.work / f"{self.name}.log"
        self.process, self.environment, self.is_ready, self.is_stopped = None, {}, False, False
        self.volumes = {}
        for volume in pod["spec"]["volumes"]:
            self.volumes[volume["name"]] = self.folder / volume["name"]
            if claim := volume.get("persistentVolumeClaim"):
                claim = kubelet.api.call("GET", f"/api/v1/namespaces/{self.namespace}/persistentvolumeclaims/{claim['claimName']}")
                self.volumes[volume["name"]] = kubelet.work / "claims" / claim["metadata"]["uid"]
        self.mounts = {mount["mountPath"]: self.volumes[mount["name"]] for mount in self.container["volumeMounts"]}

    def localize(self, text):
        text = re.sub(f"({'|'.join(self.mounts)})(?![\\w-])", lambda path: str(self.mounts[path[0]]), text)
        # All pods share one network.
        text = text.replace("=0.0.0.0:", f"={self.ip}:")
        return re.sub(r"\$\((\w+)\)", lambda name: self.environment.get(name[1], name[0]), text)

    def secret(self, name, is_optional):
        """The files of a secret, or None if a required one is missing."""
        secret = self.kubelet.objects.get(("secrets", self.namespace, name))
        if not secret:
            return {} if is_optional else None
        return {key: base64.b64decode(value).decode() for key, value in secret["data"].items()}

    def config_map(self, name):
        config_map = self.kubelet.objects.get(("configmaps", self.namespace, name))
        return config_map and {key: self.localize(text) for key, text in config_map["data"].items()}

    def project(self, sources):
        """The files of a projected volume, or None if its ConfigMap is missing."""
        files = {}
        for source in sources:
            if token := source.get("serviceAccountToken"):
                account = f"/api/v1/namespaces/{self.namespace}/serviceaccounts/{self.object['spec']['serviceAccountName']}"
                files[token["path"]] = self.kubelet.api.call("POST", f"{account}/token", {"spec": {}})["status"]["token"]
            elif fields := source.get("downwardAPI"):
                for item in fields["items"]:
                    files[item["path"]] = {"metadata.namespace": self.namespace}[item["fieldRef"]["fieldPath"]]
            elif data := self.config_map(source["configMap"]["name"]):
                files |= data
            else:
                return None
        return files

    def update_volumes(self):
        """Returns False while a required secret or ConfigMap is missing."""
        for volume in self.object["spec"]["volumes"]:
            folder = self.volumes[volume["name"]]
            folder.mkdir(parents=True, exist_ok=True)
            if source := volume.get("secret"):
                files = self.secret(source["secretName"], source.get("optional"))
            elif source := volume.get("configMap"):
                files = self.config_map(source["name"])
            elif (source := volume.get("projected")) and not self.process:
                files = self.project(source["sources"])
            else:
                continue
            if files is None:
                return False
            for file in folder.iterdir():
                if file.name not in files:
                    file.unlink()
            for name, text in files.items():
                if not (folder / name).exists() or (folder / name).read_text() != text:
                    (folder / "new").write_text(text)
                    # fsGroup adds the group's permission to read.
                    (folder / "new").chmod(source["defaultMode"] | 0o440)
                    (folder / "new").rename(folder / name)
        return True

    def spawn(self, command):
        with open(self.log, "ab") as log:
            return subprocess.Popen([self.localize(word) for word in command], env=self.environment, cwd="/",
                                    stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def start(self):
        """Returns False while the secret of a variable is missing."""
        api = urllib.parse.urlsplit(self.kubelet.api.server)
        self.environment = {"PATH": os.environ["PATH"], "KUBERNETES_SERVICE_HOST": api.hostname, "KUBERNETES_SERVICE_PORT": str(api.port)}
        # All pods share a few cores, also with other tests.
        self.environment["TERCET_TIMER_SCALE"] = "3"
        for variable in self.container["env"]:
            source = variable.get("valueFrom", {})
            if reference := source.get("secretKeyRef"):
                if not (files := self.secret(reference["name"], False)):
                    return False
                value = files[reference["key"]]
            elif source:
                value = {"status.podIP": self.ip}[source["fieldRef"]["fieldPath"]]
            else:
                value = self.localize(variable["value"])
            self.environment[variable["name"]] = value
        self.write_exec_script()
        self.process = self.spawn(self.container["command"] + self.container["args"])
        return True

    def write_exec_script(self):
        """The script runs a command in the pod. It has the name of the pod, or of its Deployment."""
        variables = shlex.join(f"{name}={value}" for name, value in self.environment.items())
        paths = "".join(f'set -- "${{@/#"{path}"/{folder}}}"\n' for path, folder in self.mounts.items())
        script = self.folder / "exec"
        script.write_text(f'#!/bin/bash\n{paths}cd / && exec env -i {variables} "$@"\n')
        script.chmod(0o700)
        script.rename(self.kubelet.work / "exec" / (self.name if self.ports else self.name.rsplit("-", 2)[0]))

    def start_hook(self):
        return self.spawn(self.container["lifecycle"]["preStop"]["exec"]["command"])

    def kill(self):
        self.is_stopped = True
        self.process.kill()

    def probe(self, kind):
        if not (probe := self.container.get(f"{kind}Probe")):
            return True
        if "exec" in probe:
            return self.spawn(probe["exec"]["command"]).wait() == 0
        get = probe["httpGet"]
        assert get["scheme"] == "HTTPS", get
        try:
            return https_status(self.ip, self.ports[get["port"]], get["path"], probe["timeoutSeconds"]) == 200
        except OSError:
            return False

    def report(self):
        container = {"name": self.container["name"], "started": True, "ready": self.is_ready}
        ready = {"type": "Ready", "status": str(self.is_ready)}
        status = {"phase": "Running", "podIP": self.ip, "conditions": [ready], "containerStatuses": [container]}
        self.kubelet.api.call("PATCH", f"{self.path}/status", {"status": status})

    def live(self):
        while "deletionTimestamp" not in self.object["metadata"] and not (self.update_volumes() and self.start()):
            time.sleep(0.3)
        has_started, deadline = False, time.monotonic() + 60
        while "deletionTimestamp" not in self.object["metadata"]:
            assert self.process.poll() is None or self.is_stopped, f"{self.name} has crashed"
            self.update_volumes()
            if not has_started:
                assert time.monotonic() < deadline, f"the startup or liveness probe of {self.name} fails"
                if has_started := self.probe("startup") and self.probe("liveness"):
                    self.report()
            elif self.is_ready != self.probe("readiness"):
                self.is_ready = not self.is_ready
                self.report()
            time.sleep(1 if self.is_ready else 0.5)
        if self.process and not self.is_stopped:
            assert "lifecycle" not in self.container or self.start_hook().wait() == 0, f"the preStop hook of {self.name} has failed"
            self.process.terminate()
            assert self.process.wait(40) == 0, f"{self.name} has not stopped cleanly"
        self.is_stopped = True
        shutil.rmtree(self.folder, ignore_errors=True)
        self.kubelet.api.call("DELETE", self.path, {"gracePeriodSeconds": 0})
