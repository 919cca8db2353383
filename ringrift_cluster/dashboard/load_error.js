// Shows an error message if the dashboard's modules fail to load.
//
// Browsers send an Origin header when they request a module, and a node without tokens rejects origins that it does not
// recognize. This file is a classic script, which is requested without that header, so it still loads.

addEventListener(
  "error",
  ({ target }) => {
    if (target.localName !== "script") return;
    document.getElementById("main").textContent =
      "The dashboard's scripts failed to load. If this node runs without tokens behind a proxy, start it with " +
      `--server-names ${location.host}`;
  },
  true,
);
