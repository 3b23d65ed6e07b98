"""An index that finds the candidates for a label selector."""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence


class LabelIndex[T]:
    def __init__(self, labelled: Iterable[tuple[T, Mapping[str, str]]]) -> None:
        self._all: list[T] = []
        self._by_label: dict[tuple[str, str], list[T]] = defaultdict(list)
        for item, labels in labelled:
            self._all.append(item)
            for label in labels.items():
                self._by_label[label].append(item)

    def candidates(self, selector: Mapping[str, str]) -> Sequence[T]:
        """Returns the items that may match `selector`: those that carry its rarest label, in input order."""
        return min((self._by_label.get(label, []) for label in selector.items()), key=len, default=self._all)
