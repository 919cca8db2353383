"""Builds the line that `nodes join-command` prints, and the installer that this line downloads from a voter.

the line         verifies a voter against the CA in the join value, and downloads the installer
the installer    a ZIP application with `join_installer` as its main module, and this node's release as a wheel
"""

from __future__ import annotations

import io
import shlex
import zipfile
from collections.abc import Mapping, Sequence
from functools import cache

from ringrift_cluster.fleet.wheel import build_wheel_from_running_code, read_bundled_pip_wheel

#: The modules that the installer imports before the release is installed.
_MODULES = (
    *(f"executors/machine/{name}.py" for name in ("conda_python", "pip_settings", "torch_builds", "torch_probe")),
    *(f"executors/storage/{name}.py" for name in ("durable_files", "paced_writes", "publishing")),
    "ringrift_cluster/fleet/installation_damage.py",
    "ringrift_cluster/fleet/systemd_unit.py",
    *(f"ringrift_cluster/fleet/{name}.py" for name in ("libraries", "node_service", "on_machine", "private_python")),
)
_PACKAGES = ("executors", "executors/machine", "executors/storage", "ringrift_cluster", "ringrift_cluster/fleet")
#: The program in the line. It must run on Python 3.7, and is compact because providers limit the size of start scripts.
_DOWNLOAD = """\
import base64,http.client as h,json,os,signal,ssl,sys,tempfile,time,zlib
signal.signal(15,lambda*_:sys.exit(143))
try:v=json.loads(zlib.decompress(base64.urlsafe_b64decode(os.environ["RINGRIFT_JOIN"][4:]+"==")))
except Exception:sys.exit("ringrift-node: RINGRIFT_JOIN is missing or damaged; copy the line again")
tls=ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT);tls.load_verify_locations(cadata=v["ca"])
todo=list(v["voters"].values())*20
while todo:
 a=todo.pop(0)
 try:
  c=h.HTTPSConnection(a,timeout=60,context=tls)
  c.request("GET","/fleet/installer",headers={"Authorization":"Bearer "+v["token"]})
  r=c.getresponse();d=r.read()
  if r.status==200:break
  e=d.decode(errors="replace")[:400];final=r.status in(401,403)
 except(OSError,h.HTTPException)as x:e=x;final=isinstance(x,ssl.SSLCertVerificationError)
 print("ringrift-node: voter",a,"failed:",e,file=sys.stderr)
 if final:todo=[b for b in todo if b!=a]
 else:time.sleep(3)
else:sys.exit("ringrift-node: no voter provided the installer")
with tempfile.NamedTemporaryFile(suffix=".pyz",delete=False)as f:f.write(d)
os.execv(sys.executable,[sys.executable,"-I",f.name]+sys.argv[1:])
"""
#: Both programs handle SIGTERM, because the first process of a container ignores a signal that has no handler.
_SHELL = (
    'trap "exit 143" TERM; '
    "command -v python3 >/dev/null || { apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install -y python3; };"
    ' exec python3 -I -c "$0" "$@"'
)


def format_join_start_command(arguments: Sequence[str]) -> str:
    """Return the line without its variables, which a container platform can split into words and run without a shell.

    The command must not set the join value with `env`: an init process, as with `docker run --init`, keeps the start
    command in its arguments for the lifetime of the container.
    """
    escaped = _DOWNLOAD.replace("\n", "\\n")
    return shlex.join(["sh", "-c", _SHELL, f'exec("""{escaped}""")', *arguments])


def format_join_shell_command(variables: Mapping[str, str], arguments: Sequence[str]) -> str:
    """Return a shell line that installs and starts a node. The variables reach it only through the environment."""
    assignments = (f"{name}={shlex.quote(value)}" for name, value in variables.items())
    return " ".join([*assignments, format_join_start_command(arguments)])


@cache
def build_installer() -> bytes:
    """Build the installer for the release that this process runs. Blocking. Raises WheelUnavailable and OSError."""
    wheel, buffer = build_wheel_from_running_code(), io.BytesIO()
    with zipfile.ZipFile(io.BytesIO(wheel.data)) as release, zipfile.ZipFile(buffer, "w") as installer:
        installer.writestr("__main__.py", release.read("ringrift_cluster/fleet/join_installer.py"))
        for package in _PACKAGES:
            installer.writestr(f"{package}/__init__.py", "")
        for module in _MODULES:
            installer.writestr(module, release.read(module))
        installer.writestr(f"release/{wheel.release}/{wheel.filename}", wheel.data)
        for name, data in read_bundled_pip_wheel().items():
            installer.writestr(f"pip-wheel/{name}", data)
    return buffer.getvalue()
