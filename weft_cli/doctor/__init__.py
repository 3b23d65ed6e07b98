"""The findings of `weft doctor`, and the bundle of `weft debug`."""
