"""A launcher that looks like `consul`, for test harnesses that run a Consul binary. Start with `__main__`."""

from weft.kernel.import_path import leave_working_directory

leave_working_directory()  # before `__main__` imports its libraries
