"""Derives the Struct types of older releases."""

from statemachine.feature_levels import SinceLevel as SinceLevel
from statemachine.feature_levels import as_known_at as as_known_at
from statemachine.feature_levels import convert_struct as convert_struct
from statemachine.feature_levels import first_unsupported_field as first_unsupported_field
from statemachine.feature_levels import minimum_feature_level as minimum_feature_level
from statemachine.feature_levels import struct_type_at_level as struct_type_at_level
from statemachine.feature_levels import without_later_defaults as without_later_defaults
