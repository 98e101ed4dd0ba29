"""Registered functions whose calls are jobs."""

from .task import Task
from .task_job import TaskJob
from .tasks import Tasks

__all__ = ["Task", "TaskJob", "Tasks"]
