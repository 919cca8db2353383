"""The list of the optional features. Only the command line's application imports it, and passes the list on."""

from ringrift_cluster.extensions.autoscaler import AutoscalerExtension
from ringrift_cluster.extensions.demo import DemoExtension
from ringrift_cluster.extensions.learner import LearnerExtension
from ringrift_cluster.extensions.searches import SearchesExtension
from ringrift_cluster.extensions.ssh_fleet import SshFleetExtension
from ringrift_cluster.extensions.ssh_hosts import SshHostsExtension
from ringrift_cluster.node.extension import Extension

EXTENSIONS: tuple[Extension, ...] = (
    AutoscalerExtension(),
    DemoExtension(),
    LearnerExtension(),
    SearchesExtension(),
    SshFleetExtension(),
    SshHostsExtension(),
)
