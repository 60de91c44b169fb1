# SPDX-License-Identifier: BSD-3-Clause
"""Named tuples that gain fields and keep their length, as `os.stat_result` does.

Programs unpack tuples, so the length of a released tuple never changes.
"""

from collections import namedtuple
from collections.abc import Callable, Iterable, Mapping
from inspect import Parameter, Signature
from operator import attrgetter
from typing import Any, ClassVar, Self, cast


class _FixedLength(tuple[Any, ...]):
    """The methods of a named tuple, extended to the fields that are not items."""

    _fields: ClassVar[tuple[str, ...]]
    """The items of the tuple."""
    _declared: ClassVar[Any]
    """The named tuple with all fields. It checks the arguments and defines their order."""
    _attributes: ClassVar[Mapping[str, object]]
    _aliases: ClassVar[Mapping[str, str]]

    def __new__(cls, *values: Any, **named: Any) -> Self:
        named = cls._resolve_aliases(named)
        if len(values) == len(cls._fields):
            # These are the items, also where attributes are declared between them.
            items = dict(zip(cls._fields, values, strict=True))
            full = cls._declared(**items, **{**cls._attributes, **named})
        else:
            positional = cls._declared._fields[: len(values)]
            defaults = {k: v for k, v in cls._attributes.items() if k not in positional}
            full = cls._declared(*values, **{**defaults, **named})
        self = tuple.__new__(cls, [getattr(full, name) for name in cls._fields])
        self.__dict__.update({name: getattr(full, name) for name in cls._attributes})
        return self

    @classmethod
    def _resolve_aliases(cls, named: Mapping[str, Any]) -> dict[str, Any]:
        return {cls._aliases.get(name, name): value for name, value in named.items()}

    @classmethod
    def _make(cls, values: Iterable[Any]) -> Self:
        return cls(*(values._asdict().values() if isinstance(values, cls) else values))

    def _asdict(self) -> dict[str, Any]:
        return {name: getattr(self, name) for name in self._declared._fields}

    def _replace(self, /, **changes: Any) -> Self:
        full = self._declared(**self._asdict())._replace(**self._resolve_aliases(changes))
        return type(self)(*full)

    __replace__ = _replace

    def __reduce__(self) -> tuple[type[Self], tuple[Any, ...]]:
        return type(self), tuple(self._asdict().values())

    def __repr__(self) -> str:
        fields = ", ".join(f"{name}={value!r}" for name, value in self._asdict().items())
        return f"{type(self).__name__}({fields})"

    def __eq__(self, other: object) -> bool:
        """Compares all fields with a value of the same class, and the items with other tuples."""
        if isinstance(other, _FixedLength) and other._declared is self._declared:
            return self._asdict() == other._asdict()
        return tuple.__eq__(self, other)

    def __ne__(self, other: object) -> bool:
        equal = self.__eq__(other)
        return equal if equal is NotImplemented else not equal

    def __hash__(self) -> int:
        return tuple.__hash__(self)

    def __setattr__(self, name: str, value: object) -> None:
        self._refuse_change(name)
        super().__setattr__(name, value)

    def __delattr__(self, name: str) -> None:
        self._refuse_change(name)
        super().__delattr__(name)

    def _refuse_change(self, name: str) -> None:
        if name in self._attributes:
            raise AttributeError(f"the field {name} of {type(self).__name__} is read-only")


def _signature(fields: tuple[str, ...], attributes: Mapping[str, object]) -> Signature:
    """The constructor's signature, for `help` and `inspect`."""
    items = tuple(name for name in fields if name not in attributes)
    trailing = fields == (*items, *attributes)
    kind = Parameter.POSITIONAL_OR_KEYWORD if trailing else Parameter.KEYWORD_ONLY
    required = [Parameter(name, Parameter.POSITIONAL_OR_KEYWORD) for name in items]
    optional = [Parameter(name, kind, default=value) for name, value in attributes.items()]
    return Signature(required + optional)


def fixed_length[Class: type](
    *, attributes: Mapping[str, object], aliases: Mapping[str, str] | None = None
) -> Callable[[Class], Class]:
    """Decorates a NamedTuple so that the fields in ``attributes`` are not items of the tuple.

    ``attributes`` gives their defaults. They are absent from `len`, unpacking, indexing and
    `_fields`, and work like the other fields everywhere else. ``aliases`` maps further names to
    fields, for reading and as keyword arguments.
    """

    def decorate(declared: Any) -> Any:
        items = [name for name in declared._fields if name not in attributes]
        namespace = {
            **attributes,
            **{alias: property(attrgetter(name)) for alias, name in (aliases or {}).items()},
            "__module__": declared.__module__,
            "__doc__": declared.__doc__,
            "__annotations__": declared.__annotations__,
            "__signature__": _signature(declared._fields, attributes),
            "__match_args__": declared._fields,
            "_field_defaults": {**declared._field_defaults, **attributes},
            "_declared": declared,
            "_attributes": attributes,
            "_aliases": aliases or {},
        }
        base = cast(Any, namedtuple)(declared.__name__, items)
        return type(declared.__name__, (_FixedLength, base), namespace)

    return decorate
