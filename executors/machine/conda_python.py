"""Installs an interpreter from conda-forge, for a node or for a project's packages. Must run on Python 3.10."""

#: The conda project's installer library.
INSTALLER = "py-rattler==0.30.2"
#: A program whose arguments are a temporary directory that contains INSTALLER, the prefix, and the accepted versions.
INSTALL_PROGRAM = """
import asyncio, os, pathlib, sys
scratch, prefix, versions = sys.argv[1:]
sys.path.insert(0, scratch)
import rattler

async def main():
    cache = pathlib.Path(scratch, "cache")
    records = await rattler.solve(
        ["conda-forge"],
        [f"python {versions}"],
        gateway=rattler.Gateway(cache_dir=cache / "index"),
        virtual_packages=rattler.VirtualPackage.detect(),
    )
    await rattler.install(records, prefix, cache_dir=cache / "packages", show_progress=False)

asyncio.run(main())
# The library's threads may still call into the interpreter while it shuts down.
os._exit(0)
"""
