"""The flags that several commands share, and the functions that turn them into settings.
Begin with `basic.py`. A parameter `params` holds a command's parsed values, as in click's `Context.params`.
"""
