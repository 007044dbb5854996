"""An app whose tasks are in another module of its package."""

import importlib

import esker

app = esker.App("app.db")
importlib.import_module("odd.tasks")
