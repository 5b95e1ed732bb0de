"""Names the app, which would otherwise be labelled `django`."""

from django.apps import AppConfig


class ConclaveConfig(AppConfig):
    name = "conclave.django"
    label = "conclave"
