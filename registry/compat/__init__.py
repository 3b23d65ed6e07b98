"""A launcher that looks like `consul`, for test harnesses that start a Consul binary."""

from weft.kernel.import_path import leave_working_directory

leave_working_directory()  # before `__main__` imports its libraries
